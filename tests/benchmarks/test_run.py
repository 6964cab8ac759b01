"""`benchmarks/run.py` still runs, and what it makes of its figures is right."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from benchmarks import (
    baseline,
    cases,
    commits,
    contestants,
    emulation,
    figures,
    goals,
    modelled,
    page,
    worlds,
    writers,
)
from benchmarks.run import main

pytestmark = pytest.mark.release

ROOT = Path(__file__).resolve().parents[2]
RUN = [sys.executable, "-W", "error", str(ROOT / "benchmarks" / "run.py")]
REPLY = {"wall": 0.002, "cpu": 0.001, "members": 0.003, "calls": 4, "rss": 20.0}


def case(unit: str = "us") -> cases.Case:
    turns = cases.turns(worlds.World(), "select1", "C", "driver")
    return cases.Case("select1", "SELECT 1", unit, turns, n=4)


def side_by_side(**absent: str) -> writers.Summary:
    """Three rounds of two cells, with a mean of 300 commits a second, and 200 for PostgreSQL."""
    rates = {writers.OURS: (300, 500, 100), writers.POSTGRES: (200,) * 3, writers.C: (5000,) * 3}
    turns = {
        name: [{"rate": rate, "p50": 1 / rate, "p99": 3 / rate} for rate in found]
        for name, found in rates.items()
    }
    cells = writers.chosen(("writers-orm-slow-1", "writers-selects-disk"))
    return {
        cell.key: writers.summarise(cell, {name: turns[name] for name in cell.contestants}, absent)
        for cell in cells
    }


def side(rate: float, cpu: float) -> dict[str, Any]:
    costs = {"cpu": cpu, "flushes": 2, "disk_bytes": 8000}
    return {"rounds": [rate], "p99": 1 / rate, "checkpoints": 5, "costs": costs}


def report(ours: float = 3e-6, unit: str = "us") -> dict[str, Any]:
    """A report of one case in which C took 2 us and the driver `ours` seconds a call."""
    replies = {
        name: [{**REPLY, "wall": 4 * each} for _ in range(3)]
        for name, each in (("C", 2e-6), ("raw Python", 2e-6), ("driver", ours))
    }
    turns = cases.turns(worlds.World(), "select1", *replies)
    summary = {
        "select1": figures.summarise(case(unit)._replace(turns=turns), replies, {"Go": "no Go"})
    }
    names = ("libdqlite", "kernel", "processors", "python", "taken")
    machine = {**dict.fromkeys(names, "?"), "load": 0.5, "file system": "ext4", "orders": 1000}
    return {
        "machine": machine,
        "absent": {"Go": "no Go"},
        "cases": summary,
        "writers": side_by_side(),
        "modelled": {
            "modelled-sysbench": {
                modelled.OURS: {"rounds": [2, 20, 30], "retries": 0.07},
                modelled.POSTGRES: {"rounds": [1, 1, 10], "retries": 0},
            },
            "modelled-queue": {"error": "a job has run twice"},
        },
        "commits": {
            "commits-queue-flush": {
                commits.OURS: side(200, cpu=0.001),
                commits.BASELINE: side(100, cpu=0.004),
                commits.POSTGRES: side(400, cpu=0.001),
            },
        },
        "goals": goals.results(summary),
    }


@pytest.mark.programs
def test_quick_run_measures_raw_clients_and_both_drivers(tmp_path: Path) -> None:
    out = tmp_path / "figures.json"
    where = ["--directory", str(tmp_path), "--disk", str(tmp_path), "--json", str(out)]
    options = ["--quick", "--no-peers", "--rounds", "1", "--case", "insert-1-tmpfs", *where]
    done = subprocess.run([*RUN, *options], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    found = json.loads(out.read_text(encoding="utf-8"))
    everyone = found["cases"]["insert-1-tmpfs"]
    expected = {"C", "raw Python", "driver", "driver asyncio"}
    assert set(everyone["contestants"]) == expected, everyone["absent"]
    measured = ("p50", "cpu", "members", "rss")
    assert all(each[key] > 0 for each in everyone["contestants"].values() for key in measured)
    assert {"libdqlite", "kernel", "python"} <= set(found["machine"])


@pytest.mark.programs
@pytest.mark.root
def test_writers_are_measured_on_a_slow_disk_and_with_a_secret(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With fewer processes and shorter windows: the figures do not matter."""
    monkeypatch.setattr(writers, "PROCESSES", 2)
    monkeypatch.setattr(writers, "SECURED_MS", 100)
    monkeypatch.setattr(writers, "WINDOW_MS", 300)
    monkeypatch.setitem(writers.SERVICE_MS, "service-eight", 600)
    out = tmp_path / "figures.json"
    keys = ["writers-orm-slow-16", "writers-autocommit-slow-1", "writers-selects-slow-16"]
    keys.append("writers-service-eight-slow-16")
    keys += [cell.key for cell in writers.SECURED_CELLS if cell.clients == 1]
    options = ["--quick", "--no-peers", "--rounds=1", f"--disk={tmp_path}", f"--json={out}"]
    options += [f"--plots={tmp_path}", *(f"--case={key}" for key in keys)]
    done = CliRunner().invoke(main, options, catch_exceptions=False)
    assert done.exit_code == 0, done.output
    found = json.loads(out.read_text(encoding="utf-8"))["writers"]
    assert {key: cell["absent"] for key, cell in found.items()} == {key: {} for key in keys}
    assert found[keys[0]]["contestants"][writers.OURS]["rate"] > 0
    assert 0 < found[keys[1]]["contestants"][writers.C]["rate"] <= 500  # 2 ms each
    assert found[keys[3]]["contestants"][writers.CONCURRENT]["rate"] > 0
    assert {path.name for path in tmp_path.glob("*.png")} == {"loopback.png"}


@pytest.mark.programs
def test_a_modelled_workload_is_measured_in_both_modes(tmp_path: Path) -> None:
    options = [
        "--quick",
        "--no-peers",
        "--rounds=1",
        f"--disk={tmp_path}",
        "--case=modelled-sysbench",
    ]
    done = CliRunner().invoke(main, options, catch_exceptions=False)
    assert (done.exit_code, done.stdout.count("sysbench")) == (0, 2), done.output


def test_the_table_of_modelled_workloads_compares_means() -> None:
    _, rows = modelled.tables(report()["modelled"])["modelled"]
    assert [row[1:] for row in rows] == [["17", "4", "4.33", "2.00 to 20.00", "7"]]


@pytest.mark.programs
@pytest.mark.root
def test_commits_are_counted_on_emulated_disks_which_are_then_removed(tmp_path: Path) -> None:
    out = tmp_path / "figures.json"
    options = ["--no-peers", "--rounds=2", "--seconds=0.5", "--orders=100", "--file-system=xfs"]
    options += [f"--disk={tmp_path}", f"--json={out}", "--case=commits-orders-1-flush"]
    done = CliRunner().invoke(main, options, catch_exceptions=False)
    assert done.exit_code == 0, done.output

    costs = json.loads(out.read_bytes())["commits"]["commits-orders-1-flush"][commits.OURS]["costs"]
    assert costs["flushes"] > 0
    assert costs["disk_bytes"] > 4096
    assert costs["follower_bytes"] > 4 * 64  # a changed block of the table and of each index
    assert str(tmp_path) not in Path("/proc/mounts").read_text(encoding="utf-8")
    assert list(tmp_path.iterdir()) == [out]


def test_cases_that_need_root_report_it_when_run_without(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(emulation.os, "geteuid", lambda: 1000)
    keys = ["commits-plain-flush", "writers-orm-slow-1"]
    done = CliRunner().invoke(main, [f"--case={key}" for key in keys])
    assert done.exit_code == 0, done.output
    assert all(f"{key}: its emulated disk needs root" in done.output for key in keys)


def test_unbuilt_baseline_checkout_is_refused(tmp_path: Path) -> None:
    done = CliRunner().invoke(main, ["--case=modelled-queue", f"--baseline={tmp_path}"])
    assert (done.exit_code, "is not built" in done.output) == (2, True)


def test_baseline_table_compares_current_code_baseline_and_postgresql() -> None:
    _, [row] = baseline.tables(report())["baseline"]
    assert row[1:] == ["200", "100", "2.00", "2.00 to 2.00", "0.50, 0.25", "5.0, 10.0", "0.25"]


def test_commit_costs_table_is_written_from_saved_json(tmp_path: Path) -> None:
    """A job takes two commits."""
    saved = tmp_path / "figures.json"
    saved.write_text(json.dumps({**report(), "modelled": {}}))
    path = tmp_path / "page.md"
    path.write_text("<!-- commit costs -->\n<!-- end -->\n")

    CliRunner().invoke(main, [f"--from-json={saved}", f"--page={path}"], catch_exceptions=False)
    assert "| dqlite | 1.00 | 4.0 |  | 500 | 5 |" in path.read_text(encoding="utf-8")
    assert "baseline" not in path.read_text(encoding="utf-8")


def test_writers_group_has_32_cases_that_compare_with_postgresql() -> None:
    compared = [
        cell for cell in writers.chosen(("writers",)) if writers.POSTGRES in cell.contestants
    ]
    assert len(compared) == 32
    assert writers.chosen(("select1",)) == []


def test_the_table_of_writers_sums_up_the_rounds() -> None:
    _, rows = writers.tables(side_by_side())["writers"]
    assert [row[1:] for row in rows] == [["1", "300", "200", "1.50", "10.0, 15.0"]]


def test_the_table_of_a_service_compares_both_modes_with_postgresql() -> None:
    cell = writers.SERVICE_CELLS[0]
    turns = {name: [{"rate": 100 * 2**number}] for number, name in enumerate(cell.contestants)}
    _, rows = writers.tables({cell.key: writers.summarise(cell, turns, {})})["service"]
    assert [row[1:] for row in rows] == [["100", "200", "400", "0.25", "0.50"]]


def test_the_secured_table_compares_means() -> None:
    cell, rates = (
        writers.SECURED_CELLS[0],
        {writers.OURS: (2, 20, 20), writers.POSTGRES: (1, 1, 10)},
    )
    turns = {name: [{"rate": rate, "cpu": 5e-6} for rate in each] for name, each in rates.items()}
    _, rows = writers.tables({cell.key: writers.summarise(cell, turns, {})})["secured"]
    assert [row[1:] for row in rows] == [["1", "14", "4", "3.50", "5, 5"]]


def test_writers_that_have_failed_have_no_figures() -> None:
    _, rows = writers.tables(side_by_side(**{writers.POSTGRES: "gone"}))["writers"]
    assert [row[1:] for row in rows] == [["1", "300", "", "", "10.0"]]


def test_writers_only_benchmark_leaves_other_tables_of_the_page_unchanged(tmp_path: Path) -> None:
    path = tmp_path / "page.md"
    path.write_text("<!-- cases -->\nkept\n<!-- end -->\n<!-- writers -->\nold\n<!-- end -->\n")
    page.update(path, {**report(), "cases": {}})
    assert [word in path.read_text() for word in ("kept", "old", "1.50")] == [True, False, True]


def test_the_cases_are_listed() -> None:
    lines = CliRunner().invoke(main, ["--list"]).output.splitlines()
    keys = [each.key for each in (*cases.CASES, *writers.CELLS)]
    assert [line.split()[0] for line in lines] == [*keys, *modelled.CASES, *commits.CASES]


def test_an_unknown_case_is_refused() -> None:
    done = CliRunner().invoke(main, ["--case", "none"])
    assert (done.exit_code, "--list" in done.output) == (2, True)


def test_case_keys_are_unique_and_cases_use_exactly_the_known_contestants() -> None:
    assert len({each.key for each in cases.CASES}) == len(cases.CASES)
    taking_part = {turn.contestant for each in cases.CASES for turn in each.turns}
    taking_part.update(*(cell.contestants for cell in writers.CELLS))
    taking_part.update(*(each.contestants for each in modelled.CASES.values()))
    assert set(contestants.with_baselines(list(taking_part))) == set(contestants.NAMES)
    assert all(len({turn.label for turn in each.turns}) == len(each.turns) for each in cases.CASES)


def test_goals_refer_only_to_existing_cases_and_contestants() -> None:
    there = {(each.key, turn.label) for each in cases.CASES for turn in each.turns}
    named = {
        (figure.case, figure.contestant)
        for goal in goals.GOALS
        for figure in (goal.above, goal.below)
        if figure.case and figure.contestant != goals.BEST
    }
    assert named <= there


@pytest.mark.parametrize(
    ("reply", "unit", "expected"),
    [
        (REPLY, "us", [0.0005]),
        (REPLY, "ms", [0.002]),
        ({**REPLY, "laps": [0.1, 0.2]}, "us", [0.1, 0.2]),
        ({**REPLY, "clients": [0.3]}, "ms", [0.3]),
        ({**REPLY, "clients": [0.3]}, "calls/s", [0.0005]),
    ],
)
def test_worker_reply_is_converted_to_timing_samples(
    reply: worlds.Reply, unit: str, expected: list[float]
) -> None:
    assert figures.samples(reply, unit) == expected


def test_medians_are_over_all_rounds() -> None:
    replies = [{**REPLY, "laps": [1.0, 2.0]}, {**REPLY, "laps": [3.0], "cpu": 0.002}]
    found = figures.figures(replies, "us")
    assert (found["count"], found["p50"], found["rss"]) == (3, 2.0, 20.0)
    assert found["p10"] < found["p50"] < found["p99"]
    assert (found["cpu"], found["members"]) == pytest.approx((0.000375, 0.00075))


@pytest.mark.parametrize(("ours", "met"), [(2.4e-6, True), (2.6e-6, False)])
def test_goal_is_met_only_if_the_measured_ratio_is_within_its_limit(ours: float, met: bool) -> None:
    by_goal = {each["goal"]: each for each in report(ours)["goals"]}
    found = by_goal["SELECT 1: driver to raw Python, CPUs free"]
    assert (found["measured"], found["met"]) == (pytest.approx(ours / 2e-6), met)


def test_a_goal_compares_round_by_round() -> None:
    """A machine that slows down between two turns spoils one round, and not the figure."""
    turns = cases.turns(worlds.World(), "select1", "raw Python", "driver")
    replies = {
        "raw Python": [{**REPLY, "wall": 4 * each} for each in (1.0, 1.0, 10.0)],
        "driver": [{**REPLY, "wall": 4 * each} for each in (1.2, 12.0, 12.0)],
    }
    summary = {"select1": figures.summarise(case()._replace(turns=turns), replies, {})}
    by_goal = {each["goal"]: each for each in goals.results(summary)}
    found = by_goal["SELECT 1: driver to raw Python, CPUs free"]
    assert (found["measured"], found["whole"]) == (pytest.approx(1.2), pytest.approx(12.0))


def test_a_goal_without_its_contestants_stays_in_the_table() -> None:
    found = report()["goals"]
    assert len(found) == len(goals.GOALS)
    assert any(each["measured"] is None and each["met"] is None for each in found)


def test_page_update_replaces_only_the_text_between_markers(tmp_path: Path) -> None:
    path = tmp_path / "page.md"
    path.write_text("a\n<!-- run -->\nold\n<!-- end -->\nb\n<!-- cases -->\n<!-- end -->\nc\n")
    page.update(path, report())
    page.update(path, report())
    text = path.read_text(encoding="utf-8")
    assert (text[:2], text[-2:], "old" in text) == ("a\n", "c\n", False)
    assert text.count("| SELECT 1 | µs | 3.00 |  |  |  |  | 2.00 |  |") == 1
    assert "Go (no Go)" in text
    path.write_text("no marks")
    with pytest.raises(LookupError):
        page.update(path, report())


def test_a_page_names_missing_contestants_only_if_there_are_any() -> None:
    assert page.tables(report())["run"].endswith(" Not measured: Go (no Go).")
    assert page.tables({**report(), "absent": {}})["run"].endswith(" at the start.")


def test_the_page_calls_the_cases_by_their_titles() -> None:
    text = (ROOT / "benchmarks/README.md").read_text(encoding="utf-8")
    rows = text.partition("\n| case | unit |")[2].partition("\n<!-- end -->")[0].splitlines()[2:]
    assert rows
    assert {row.split(" | ")[0][2:] for row in rows} <= {each.title for each in cases.CASES}


def test_docs_have_a_marker_for_each_generated_table() -> None:
    pages = ("docs/reference/performance.md", "benchmarks/README.md")
    text = "".join((ROOT / each).read_text(encoding="utf-8") for each in pages)
    assert all(f"<!-- {name} -->" in text for name in page.tables(report()))


def test_the_table_of_cases_has_medians_and_empty_cells_for_absent_contestants() -> None:
    assert "| SELECT 1 | µs | 3.00 |  |  |  |" in page.tables(report())["cases"]


def test_a_contestant_that_cannot_be_built_is_absent_with_the_reason(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("PATH", "")
    ready, absent = contestants.build(["go-dqlite", "driver"])
    assert (set(ready), set(absent)) == ({"driver"}, {"go-dqlite"})
    assert absent["go-dqlite"]
