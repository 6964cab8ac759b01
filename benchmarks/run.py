"""`make bench`: starts its own members, lets all contestants take turns, prints medians and ratios.

The machine is never quiet: compare ratios of one run, not figures of two.
"""

from __future__ import annotations

import json
import os
import platform
import random
import signal
import sys
import time
from collections.abc import Collection, Iterator
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

import click
from rich.console import Console
from rich.table import Table

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

import dqlite_dbapi
from benchmarks import (
    baseline,
    commits,
    contestants,
    emulation,
    figures,
    goals,
    key_cases,
    measurement,
    modelled,
    regressions,
    writers,
)
from benchmarks.cases import CASES, Case, Turn, chosen
from benchmarks.comparison import Setup
from benchmarks.workloads.database import ORDERS
from benchmarks.worlds import Arena, Arenas, Places, Process, Reply, World
from dqlite_node import NodeError, engine_version

ROUNDS = 10
QUICK_ROUNDS = 2
#: The parts of a report that have figures, each by the keys of its cases.
SECTIONS = ("cases", "writers", "modelled", "commits")
WORKLOAD_CASES = modelled.CASES | commits.CASES
#: Left out of --quick unless --case names them.
SLOW = (
    "-pinned",
    "-disk",
    "-100",
    "stream-1000000",
    "stream-10000000",
    "callback",
    "work-",
)


class Options(NamedTuple):
    """The options of the command that concern a measurement."""

    patterns: tuple[str, ...]
    rounds: int
    seconds: float | None
    quick: bool
    peers: bool
    baseline: Path | None
    compare: bool
    all_cases: bool
    directory: str
    disk: str | None
    file_system: str
    orders: int
    json_path: Path | None


class Plan(NamedTuple):
    """What a run measures, by kind of case, and why it leaves out other chosen cases."""

    cases: list[Case]
    cells: list[writers.Cell]
    workloads: dict[str, measurement.Case]
    left_out: dict[str, str]

    def only(self, keys: Collection[str]) -> Plan:
        """Return the plan for some of its cases."""
        return self._replace(
            cases=[case for case in self.cases if case.key in keys],
            cells=[cell for cell in self.cells if cell.key in keys],
            workloads={key: case for key, case in self.workloads.items() if key in keys},
        )

    def beside(self, checkout: Path) -> Plan:
        """Return the plan for a comparison with another checkout."""
        return self._replace(
            cases=[key_cases.with_more_rounds(case).beside(checkout) for case in self.cases],
            workloads={
                key: key_cases.with_short_turns(case) if key in key_cases.KEYS else case
                for key, case in self.workloads.items()
            },
        )


class Round:
    """One case: its processes, and what they answered, by label."""

    def __init__(self, case: Case, arenas: dict[World, Arena], ready: dict[str, Any]) -> None:
        self._case = case
        self._arenas = arenas
        self._ready = ready
        self._databases = {
            world: arenas[world].database(case.rows, case.blob)
            for world in {turn.world for turn in case.turns}
        }
        self._processes: dict[tuple[str, World], Process] = {}
        self.replies: dict[str, list[Reply]] = {}
        self.errors: dict[str, str] = {}

    def _process(self, turn: Turn) -> Process:
        key = turn.contestant, turn.world
        if key not in self._processes:
            contestant = self._ready[turn.contestant]
            process = self._arenas[turn.world].start(contestant, self._databases[turn.world])
            self._processes[key] = process
            if "in memory" in turn.contestant:
                process.order("prepare", self._case.rows, self._case.blob)
        return self._processes[key]

    def turn(self, turn: Turn, n: int) -> None:
        """Let one contestant work; after an error it takes part in this case no more."""
        if turn.label in self.errors or turn.contestant not in self._ready:
            return

        reply = self._process(turn).order(turn.operation, n, self._case.m)
        if "error" in reply:
            self.errors[turn.label] = reply["error"]
        else:
            self.replies.setdefault(turn.label, []).append(reply)
        if self._case.fresh:
            self.close()

    def close(self) -> None:
        """End the processes."""
        while self._processes:
            self._processes.popitem()[1].close()


def measure(case: Case, arenas: Arenas, ready: dict[str, Any], rounds: int, quick: bool) -> Any:
    """Run one case in rounds, each in an order of its own, and return its summary."""
    n = max(1, case.n // 10) if quick and case.shrinks else case.n
    there = arenas.need({turn.world for turn in case.turns})
    state = Round(case, there, ready)
    try:
        for number in range(max(1, round(rounds * case.share))):
            # Each turn affects the caches and memory of the next one, so vary the order.
            for turn in random.Random(number).sample(case.turns, len(case.turns)):
                state.turn(turn, n)
    finally:
        state.close()
    return figures.summarise(case, state.replies, state.errors)


def _machine(options: Options) -> dict[str, Any]:
    return {
        "libdqlite": engine_version(),
        "kernel": platform.release().partition("-")[0],
        "processors": len(os.sched_getaffinity(0)),
        "load": os.getloadavg()[0],
        "python": platform.python_version(),
        "driver": f"{dqlite_dbapi.__version__}, rows by {dqlite_dbapi.accelerator}",
        "data": options.directory,
        "file system": options.file_system,
        "orders": options.orders,
        "taken": time.strftime("%Y-%m-%d"),
    }


@click.command()
@click.option("--case", "patterns", multiple=True, help="Only cases whose key begins so.")
@click.option("--list", "listing", is_flag=True, help="Print the keys of the cases.")
@click.option(
    "--rounds",
    type=click.IntRange(1),
    help=f"Turns of each contestant. [default: {ROUNDS}; {key_cases.ROUNDS} with --compare]",
)
@click.option("--quick", is_flag=True, help="Few rounds of less work: under a minute, and rough.")
@click.option("--peers/--no-peers", default=True, show_default=True, help="Measure others too.")
@click.option("--directory", default="/dev/shm", show_default=True, help="Where the data lies.")  # noqa: S108
@click.option("--disk", help="Where it lies in the cases about disks. [default: .benchmarks]")
@click.option(
    "--file-system",
    type=click.Choice(list(emulation.FILE_SYSTEMS)),
    default="ext4",
    show_default=True,
    help="Of the emulated disks.",
)
@click.option(
    "--orders",
    type=click.IntRange(1),
    default=ORDERS,
    show_default=True,
    help="Rows of that table.",
)
@click.option(
    "--seconds", type=click.FloatRange(0.1, 8), help="Of a turn in the cases commits and modelled."
)
@click.option(
    "--baseline",
    type=click.Path(exists=True, file_okay=False, resolve_path=True, path_type=Path),
    help="Another built checkout, as a further side beside PostgreSQL.",
)
@click.option(
    "--compare",
    is_flag=True,
    help="Measure only this checkout and the baseline, by default the last release."
    " Fail if a row has lost more than 15 %.",
)
@click.option("--all", "all_cases", is_flag=True, help="Compare all cases, not only the key ones.")
@click.option(
    "--from-json",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="Do not measure; use the figures that --json has saved.",
)
@click.option("--json", "json_path", type=click.Path(path_type=Path), help="Write figures here.")
@click.option("--plots", type=click.Path(path_type=Path), help="Draw PNG files into this folder.")
@click.option(
    "--page", "pages", multiple=True, type=Path, help="Renew the tables of this page (repeatable)."
)
def main(
    listing: bool, from_json: Path | None, plots: Path | None, pages: tuple[Path, ...], **rest: Any
) -> None:
    """Measure the floor, the peers and the driver against members that this command starts."""
    if listing:
        _list_cases()
        return

    rest["rounds"] = rest["rounds"] or (key_cases.ROUNDS if rest["compare"] else ROUNDS)
    report = json.loads(from_json.read_bytes()) if from_json else _run(Options(**rest))
    if rest["compare"] or "compared" in report:
        if pages or plots or "compared" not in report:
            raise click.UsageError(
                "a comparison has figures of its own, and writes no pages or plots"
            )
        _judge(report)
        return
    _show(report)

    workloads = report["modelled"] | report["commits"]
    if failed := [f"{key}: {each['error']}" for key, each in workloads.items() if "error" in each]:
        raise click.ClickException("\n".join(failed))
    _publish(report, pages, plots)


def _judge(report: dict[str, Any]) -> None:
    """Print the comparison with the baseline, and fail with the rows that do not pass."""
    rows = list(regressions.rows(report))
    _console().print(regressions.render(rows))
    _show_absent_and_machine(report)
    if failed := [f"{row.key} ({row.label}) {row.remark}" for row in rows if row.has_failed]:
        raise click.ClickException("\n".join([f"{len(failed)} of {len(rows)} rows fail:", *failed]))


def _list_cases() -> None:
    every = {case.key: case for case in (*CASES, *writers.CELLS)} | WORKLOAD_CASES
    click.echo("\n".join(f"{key:40}{case.title}" for key, case in every.items()))


def _plan(options: Options) -> Plan:
    patterns = options.patterns
    cases = chosen(patterns)
    cells = {cell.key: cell for cell in writers.chosen(patterns)}
    workloads = {
        key: case for key, case in WORKLOAD_CASES.items() if key.startswith(patterns or "")
    }
    if options.quick and not patterns:
        cases = [case for case in cases if not any(s in case.key for s in SLOW)]
        cells.clear()
        workloads.clear()
    if not (cases or cells or workloads):
        raise click.UsageError("no such case; --list shows them")

    wanted = {*(case.key for case in cases), *cells, *workloads}
    if options.compare and not (patterns or options.all_cases):
        wanted.intersection_update(key_cases.KEYS)

    left_out = {}
    if missing := emulation.missing_for_disks(options.file_system):
        keys = [case.key for case in cases if any(turn.world.slow_disk for turn in case.turns)]
        keys += [key for key, case in (cells | workloads).items() if case.conditions.emulates_disk]
        left_out = {key: f"its emulated disk needs {missing}" for key in keys if key in wanted}

    return Plan(cases, list(cells.values()), workloads, left_out).only(wanted - left_out.keys())


def _compared(plan: Plan) -> dict[str, list[str]]:
    """Return the labels that `--compare` measures, by the keys of all chosen cases."""
    labels = {case.key: [turn.label for turn in case.own_turns] for case in plan.cases}
    for key, case in ({cell.key: cell for cell in plan.cells} | plan.workloads).items():
        labels[key] = [name for name in case.contestants if name not in contestants.FOREIGN]
    return labels | {key: ["all"] for key in plan.left_out}


def _baseline(options: Options) -> Path | None:
    """Return the other checkout, if the run has one."""
    try:
        if options.baseline is None:
            return regressions.last_release() if options.compare else None
        contestants.check_baseline(options.baseline)
    except contestants.AbsentError as error:
        raise click.BadParameter(str(error), param_hint="--baseline") from error
    return options.baseline


def _build(
    plan: Plan, options: Options, checkout: Path | None
) -> tuple[dict[str, contestants.Contestant], dict[str, str]]:
    """Return the contestants that are ready for these cases, and why the others are absent."""
    names = {turn.contestant for case in plan.cases for turn in case.turns}
    for each in (*plan.cells, *plan.workloads.values()):
        names.update(each.contestants)
        if options.compare:
            names.update(contestants.with_baselines(each.contestants))
    names.update((writers.BASELINE, measurement.BASELINE) if plan.workloads else [writers.BASELINE])
    names.difference_update(() if options.peers and not options.compare else contestants.FOREIGN)

    contestants.BUILT.mkdir(exist_ok=True)
    return contestants.build([name for name in contestants.NAMES if name in names], checkout)


def _run(options: Options) -> dict[str, Any]:
    """Measure, and return the report. It is saved after each case."""
    plan = _plan(options)
    checkout = _baseline(options)
    report = {"machine": _machine(options), **_no_figures()}
    if options.compare and checkout is not None:
        report |= {"compared": _compared(plan), "repeated": _no_figures()}
        report["machine"]["baseline"] = checkout.name
        plan = plan.beside(checkout)

    ready, absent = _build(plan, options, checkout)
    report["absent"] = absent | plan.left_out
    _save(report, options.json_path)

    def measure_into(sections: dict[str, Any], part: Plan) -> None:
        with closing(_results(part, ready, options)) as results:
            for section, key, result in results:
                sections[section][key] = result
                _save(report, options.json_path)
                _show_comparisons(_console(stderr=True), _no_figures() | {section: {key: result}})

    try:
        measure_into(report, plan)
        if options.compare:  # among so many rows, some lose by chance
            lost = {row.key for row in regressions.rows(report) if row.has_lost}
            measure_into(report["repeated"], plan.only(lost))
    except KeyboardInterrupt:
        click.echo("stopped; what was measured so far follows", err=True)
    return report


def _no_figures() -> dict[str, Any]:
    return {section: {} for section in SECTIONS}


def _save(report: dict[str, Any], path: Path | None) -> None:
    """Bring the report's goals up to date, and write it if there is a path."""
    report["goals"] = goals.results(report["cases"])
    if path is not None:
        path.write_text(json.dumps(report, indent=2) + "\n", encoding="utf-8")


def _results(plan: Plan, ready: dict[str, Any], options: Options) -> Iterator[tuple[str, str, Any]]:
    """Measure one case after the other; yield its section of the report, key and figures."""
    rounds = min(options.rounds, QUICK_ROUNDS) if options.quick else options.rounds
    with (
        TemporaryDirectory(dir=options.directory) as memory,
        TemporaryDirectory(dir=options.disk or contestants.BUILT) as on_disk,
    ):
        places = Places(Path(memory), Path(on_disk), options.file_system)
        for key, result in _measure_all(plan.cases, places, ready, rounds, options.quick):
            yield "cases", key, result

        setup = Setup(
            ready,
            places.disk,
            rounds,
            options.seconds,
            options.file_system,
            options.orders,
            options.quick,
        )
        with closing(writers.measure(plan.cells, setup)) as cells:
            for key, result in cells:
                yield "writers", key, result

        for key, case in plan.workloads.items():
            start = time.perf_counter()
            result = measurement.measure(case, setup)
            took = time.perf_counter() - start
            click.echo(f"{key}: {result.get('error', 'done')}, after {took:.0f} s", err=True)
            yield "commits" if key in commits.CASES else "modelled", key, result


def _measure_all(
    cases: list[Case], places: Places, ready: dict[str, Any], rounds: int, quick: bool
) -> Iterator[tuple[str, Any]]:
    """Yield the key and summary of every case in turn. A failed case's summary has the error."""
    errors = Console(stderr=True)
    arenas = Arenas(places)
    try:
        for number, case in enumerate(cases, start=1):
            start = time.perf_counter()
            try:
                yield case.key, measure(case, arenas, ready, rounds, quick)
            except (dqlite_dbapi.Error, NodeError, OSError) as error:
                yield case.key, figures.summarise(case, {}, {"all": str(error)})
            took = time.perf_counter() - start
            errors.print(f"{number}/{len(cases)} {case.title}: {took:.0f} s")
    finally:
        arenas.close()


def _publish(report: dict[str, Any], pages: tuple[Path, ...], plots: Path | None) -> None:
    for page in pages:
        from benchmarks.page import update

        update(page, report)
    if plots is not None:
        try:
            from benchmarks.plots import draw
        except ImportError as error:
            raise click.ClickException(f"{error}: pip install -e .[test]") from error
        draw(report, plots)


def _console(*, stderr: bool = False) -> Console:
    return Console(stderr=stderr, width=None if sys.stdout.isatty() else 180)


def _show_comparisons(console: Console, report: dict[str, Any]) -> None:
    compared = writers.tables(report["writers"]) | modelled.tables(report["modelled"])
    compared |= commits.tables(report["commits"], with_baseline=True) | baseline.tables(report)
    for heads, rows in compared.values():
        table = Table(*heads)
        for row in rows:
            table.add_row(*row)
        console.print(table)


def _show(report: dict[str, Any]) -> None:
    console = _console()
    if report["cases"]:
        console.print(figures.render(report["cases"]))
        console.print(goals.render(report["goals"]))
    _show_comparisons(console, report)
    _show_absent_and_machine(report)


def _show_absent_and_machine(report: dict[str, Any]) -> None:
    console = _console()
    failed = {each for cell in report["writers"].values() for each in cell["absent"].items()}
    for name, reason in (*report["absent"].items(), *sorted(failed)):
        console.print(f"absent: {name}: {reason}")
    console.print(", ".join(f"{key} {value}" for key, value in report["machine"].items()))


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # clean up as after Ctrl-C
    main()
