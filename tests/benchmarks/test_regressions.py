"""`make regressions` names the rows that have lost, from figures that these tests give it."""

from __future__ import annotations

import json
from contextlib import nullcontext
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from benchmarks import cases, contestants, emulation, key_cases, measurement, regressions, run
from benchmarks.comparison import Setup, TurnError

#: For each section of a report: a case, and a contestant in it.
ROWS = {
    "cases": ("memory", "driver"),
    "writers": ("writers-autocommit-disk-16", "C"),
    "modelled": ("modelled-pgbench-wide", "modelled"),
    "commits": ("commits-orders-16-local", "modelled"),
}


def figures(section, speed=1.0, absent=None):
    """Return a case in which each contestant has `speed` times that of its baseline."""
    names = ["driver", "driver asyncio"] if section == "cases" else [ROWS[section][1]]
    new = 1 / speed if section == "cases" else speed  # these are times, the others rates
    sides = {name: {"rounds": [new, 2 * new], "p50": new, "p10": new} for name in names}
    sides |= {f"{name}, baseline": {"rounds": [1, 2]} for name in names}
    if section in ("modelled", "commits"):
        return sides
    absent = absent or {}
    return {"contestants": {n: sides[n] for n in sides.keys() - absent}, "absent": absent}


@pytest.fixture
def compare(monkeypatch, tmp_path):
    """Run the command for a section's case. Each measurement yields the next of `results`."""

    def invoke(section, *results, options=()):
        key, _ = ROWS[section]
        left = list(results)

        def measure(plan, *_):
            if plan.cases or plan.cells or plan.workloads:
                if not left:
                    raise KeyboardInterrupt
                yield section, key, left.pop(0)

        monkeypatch.setattr(run, "_results", measure)
        done = CliRunner().invoke(run.main, ["--compare", f"--case={key}", *options])
        assert not left
        assert not isinstance(done.exception, Exception), done.exception
        return done

    monkeypatch.setattr(regressions, "last_release", lambda: tmp_path)
    monkeypatch.setattr(contestants, "BUILT", tmp_path)
    monkeypatch.setattr(contestants, "build", lambda *_: ({}, {}))
    monkeypatch.setattr(run, "_show_comparisons", lambda *_: None)
    return invoke


@pytest.mark.parametrize("section", ROWS)
def test_row_that_loses_more_than_15_percent_twice_is_named(compare, section):
    done = compare(section, figures(section, 0.84), figures(section, 0.8))
    assert done.exit_code == 1
    assert "{} ({}) has lost 16%".format(*ROWS[section]) in done.output


@pytest.mark.parametrize("section", ROWS)
@pytest.mark.parametrize("speeds", [[0.86], [2], [0.5, 0.9]])
def test_smaller_or_passing_loss_only_shows_its_ratio(compare, section, speeds):
    done = compare(section, *(figures(section, speed) for speed in speeds))
    assert done.exit_code == 0
    assert all(f" {speed:.2f} " in done.output for speed in speeds)


def test_loss_stands_if_the_run_stops_before_it_is_measured_again(compare):
    done = compare("commits", figures("commits", 0.5))
    assert (done.exit_code, "has lost 50%" in done.output) == (1, True)


@pytest.mark.parametrize(
    ("section", "result", "status", "remark"),
    [
        ("cases", figures("cases", absent={"driver, baseline": "[new]"}), 0, "run it: [new]"),
        ("writers", figures("writers", absent={"C": "broken"}), 1, "not measured: broken"),
        ("cases", {"contestants": {}, "absent": {"all": "no port"}}, 1, "not measured: no port"),
        ("commits", {"error": "new", "in_baseline": True}, 0, "the baseline cannot run it: new"),
        ("commits", {"error": "broken", "in_baseline": False}, 1, "not measured: broken"),
        ("commits", {}, 1, "not measured: modelled is absent"),
    ],
)
def test_row_without_figures_is_named_and_fails_unless_the_baseline_cannot_run_it(
    compare, section, result, status, remark
):
    done = compare(section, result)
    assert (done.exit_code, remark in done.output) == (status, True), done.output


def test_key_case_that_the_baseline_cannot_run_fails(compare, monkeypatch):
    """Else a baseline that does not start would pass the release check with nothing compared."""
    monkeypatch.setattr(regressions, "KEYS", [ROWS["commits"][0]])
    done = compare("commits", {"error": "no start", "in_baseline": True})
    assert (done.exit_code, "the baseline cannot run it: no start" in done.output) == (1, True)


def test_rows_that_were_left_out_or_not_reached_fail(compare, monkeypatch):
    monkeypatch.setattr(emulation, "missing_for_disks", lambda _: "root")
    done = compare("commits", options=["--case=commits-plain-flush"])
    assert done.exit_code == 1
    assert "commits-plain-flush (all) not measured: its emulated disk needs root" in done.output
    assert "(modelled) not measured: the run was stopped" in done.output


def test_saved_comparison_has_the_same_result(compare, tmp_path):
    path = tmp_path / "figures.json"
    compare("commits", *[figures("commits", 0.5)] * 2, options=[f"--json={path}"])
    assert json.loads(path.read_bytes())["repeated"]["commits"]
    done = CliRunner().invoke(run.main, [f"--from-json={path}"])
    assert (done.exit_code, "has lost 50%" in done.output) == (1, True)


@pytest.mark.usefixtures("compare")
def test_comparison_has_the_key_cases_unless_all_are_asked_for(monkeypatch, tmp_path):
    def compared(*options):
        path = tmp_path / "figures.json"
        CliRunner().invoke(run.main, ["--compare", f"--json={path}", *options])
        return json.loads(path.read_bytes())["compared"]

    monkeypatch.setattr(run, "_results", lambda *_: (each for each in ()))
    listed = CliRunner().invoke(run.main, ["--list"]).output.splitlines()
    assert compared().keys() == set(key_cases.KEYS)
    assert compared("--all").keys() == {line.split()[0] for line in listed}


def test_each_case_has_the_same_turns_on_the_members_of_the_baseline(tmp_path):
    for case in cases.CASES:
        turns = case.beside(tmp_path).turns
        old = [turn for turn in turns if turn.world.checkout == tmp_path]
        assert len(turns) == 2 * len(old) > 0, case.key
        assert all(turn.contestant.endswith(", baseline") for turn in old)
        assert {turn.contestant for turn in old} <= set(contestants.NAMES)


@pytest.mark.parametrize("failing", [measurement.OURS, measurement.BASELINE])
def test_failed_workload_says_whether_the_baseline_has_failed(monkeypatch, tmp_path, failing):
    def side(contestant, *_):
        def turn(_seconds):
            if contestant.name == failing:
                raise TurnError("broken")

        return SimpleNamespace(warm_up=nullcontext, turn=turn)

    checkouts = {measurement.OURS: None, measurement.BASELINE: tmp_path}
    ready = {name: contestants.Contestant(name, (), path) for name, path in checkouts.items()}
    monkeypatch.setattr(measurement, "Side", side)
    setup = Setup(ready, tmp_path, 1, None, "ext4", 1, quick=True)
    result = measurement.measure(measurement.Case("", "plain"), setup)
    assert result == {"error": "broken", "in_baseline": failing == measurement.BASELINE}
