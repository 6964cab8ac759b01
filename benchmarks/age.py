"""`python -m benchmarks.age`: what an archive costs as it gets old.

A real member stores one segment for each commit, as fast as it can. At each size, the benchmark
measures the archive, restarts the member, restores, and checks. Then it extrapolates to a week.
"""

from __future__ import annotations

import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

import click

from benchmarks import page
from benchmarks.archive_requests import REGULAR
from benchmarks.archive_site import CACHE_SIZE, MB, PATIENCE, RATE, Cost, Site
from dqlite_node.archive.writer import MAX_LAG
from tests.releases.builds import RELEASES
from tests.support.waiting import wait_until

#: The last release that does not merge.
EARLIER = next(each for each in RELEASES if each.version == "0.4.0")
WEEK = 7 * 86400 * RATE  #: commits
MAX_FILES = 20_000  #: after a week
MAX_BYTES = 4000 * MB  #: after a week
MAX_UNMERGED = 1000
MAX_MEMORY = CACHE_SIZE + 150 * MB  #: as limits.md promises
MOMENTS = 7  #: restores at each size


class Age(NamedTuple):
    """The figures at one size. `restore`: the most expensive of `MOMENTS`.

    `upkeep`: the requests for merging and bases, for each segment since the previous size.
    """

    segments: int
    files: int
    bytes: int
    memory: int
    upkeep: float
    start: Cost
    restore: Cost
    check: Cost


class Week(NamedTuple):
    """What a week at `RATE` comes to."""

    files: float
    bytes: float
    requests: float


def measure(site: Site, segments: int, previous: int) -> Age:
    """Let the archive grow from `previous` to so many segments, and measure it."""
    with site.running(hasty=True) as run:
        run.grow_to(segments)
        wait_until(lambda: site.unmerged() <= MAX_UNMERGED, PATIENCE, 1.0)
        memory = run.peak_memory()
    upkeep = sum(count for thread, count in site.requests().items() if thread not in REGULAR)

    with site.running() as run:
        run.commit()
        run.await_archive()
        start = Cost(run.seconds(), site.requests().total())
        moments = run.moments(MOMENTS)

    restore = max(site.restore(*each) for each in moments)
    files, size = site.size()
    per_segment = upkeep / (segments - previous)
    return Age(segments, files, size, memory, per_segment, start, restore, site.check())


def regular_requests(site: Site, seconds: float) -> float:
    """Return the requests for each commit of a member with default settings, at `RATE`."""
    with site.running() as run:
        run.await_archive()
        site.requests()
        end = time.monotonic() + seconds
        commits = len(run.pace(lambda: time.monotonic() > end))
        requests = site.requests()
    return sum(requests[thread] for thread in REGULAR) / commits


def extrapolate(young: Age, old: Age, regular: float) -> Week:
    """Continue the line through two sizes. `regular`: see `regular_requests`."""
    factor = (WEEK - old.segments) / (old.segments - young.segments)
    return Week(
        old.files + (old.files - young.files) * factor,
        old.bytes + (old.bytes - young.bytes) * factor,
        (regular + old.upkeep) * WEEK,
    )


def table(ages: Sequence[Age]) -> str:
    """Return the figures in Markdown."""
    rows: dict[str, Callable[[Age], object]] = {
        "files": lambda age: f"{age.files:,}",
        "MB": lambda age: f"{age.bytes / MB:,.0f}",
        "the leader's peak memory, MB": lambda age: f"{age.memory / MB:.0f}",
        "a start: processor time, requests": lambda age: age.start,
        f"the slowest of {MOMENTS} restores": lambda age: age.restore,
        "a check": lambda age: age.check,
    }
    heads = ("segments", *(f"{age.segments:,}" for age in ages))
    return page.table(heads, ([row, *(str(of(age)) for age in ages)] for row, of in rows.items()))


def grow_old(site: Site, sizes: Sequence[int], seconds: float) -> list[str]:
    """Print the figures of each size and of a week; return the goals that are missed."""
    ages = [measure(site, *each) for each in zip(sizes, (0, *sizes), strict=False)]
    click.echo(table(ages))

    young = ages[0]
    old = ages[-1]
    week = extrapolate(young, old, regular_requests(site, seconds))
    click.echo(
        f"\na week at {RATE} commits a second: {week.files:,.0f} files,"
        f" {week.bytes / MB / 1000:.2f} GB, {week.requests / 1e6:.1f} million requests"
    )

    goals = {
        "files": week.files <= MAX_FILES,
        "bytes": week.bytes <= MAX_BYTES,
        "memory": max(age.memory for age in ages) <= MAX_MEMORY,
        "requests of a start": old.start.requests <= 2 * young.start.requests,
    }
    return [name for name, is_met in goals.items() if not is_met]


def take_over(site: Site, segments: int) -> list[str]:
    """Continue and merge an archive of `EARLIER`; print the figures, and return missed goals."""
    with site.running(hasty=True, release=EARLIER) as run:
        run.grow_to(segments)
    files, size = site.size()
    click.echo(f"{EARLIER.version} has left {files:,} files of {size / MB:,.0f} MB")

    began = time.monotonic()
    with site.running() as run:
        run.await_archive()
        lags = run.pace(
            lambda: time.monotonic() > began + PATIENCE or site.unmerged() <= MAX_UNMERGED
        )
        run.await_archive()
        memory = run.peak_memory()
        moments = run.moments(MOMENTS)
        cost = Cost(run.seconds(), site.requests().total())
    elapsed = time.monotonic() - began

    files, size = site.size()
    click.echo(
        f"after {elapsed:.0f} s there are {files:,} files of {size / MB:,.0f} MB\n"
        f"the leader: {cost} requests, at most {memory / MB:.0f} MB\n"
        f"the archive's lag: median {statistics.median(lags):.1f} s, at most {max(lags):.1f} s\n"
        f"the slowest of {MOMENTS} restores: {max(site.restore(*e) for e in moments)} requests\n"
        f"a check: {site.check()} requests"
    )
    goals = {
        "merging": site.unmerged() <= MAX_UNMERGED,
        "memory": memory <= MAX_MEMORY,
        "lag": max(lags) <= MAX_LAG,
    }
    return [name for name, is_met in goals.items() if not is_met]


@click.command(context_settings={"show_default": True})
@click.option(
    *("--segments", "sizes"),
    type=(click.IntRange(100), click.IntRange(100)),
    default=(10_000, 100_000),
    help="The two sizes.",
)
@click.option("--megabytes", type=click.IntRange(1), default=30, help="Size of the database.")
@click.option("--updates", is_flag=True, help="Let each commit also change a random old row.")
@click.option("--seconds", type=click.FloatRange(1), default=120, help="Time at an ordinary pace.")
@click.option("--earlier", is_flag=True, help="Merge the larger size as 0.4.0 has stored it.")
@click.option("--directory", type=Path, help="Keep the files here, not in a temporary folder.")
def main(
    sizes: tuple[int, int],
    megabytes: int,
    updates: bool,
    seconds: float,
    earlier: bool,
    directory: Path | None,
) -> None:
    """Print the figures; the exit status is 1 if one misses its goal."""
    if sizes[0] >= sizes[1] or (earlier and sizes[1] <= 2 * MAX_UNMERGED):
        problem = f"give the smaller size first; --earlier needs more than {2 * MAX_UNMERGED}"
        raise click.BadParameter(problem, param_hint="--segments")

    with ExitStack() as stack:
        folder = directory or Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="age-")))
        site = Site(folder.absolute(), megabytes, updates=updates)
        missed = take_over(site, sizes[1]) if earlier else grow_old(site, sizes, seconds)

    if missed:
        sys.exit(f"above the goal: {', '.join(missed)}")


if __name__ == "__main__":
    main()
