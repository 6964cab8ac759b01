"""The page of `serve-status`: HTML with plots in SVG, which also works without JavaScript."""

from __future__ import annotations

import math
import time
from collections.abc import Iterable, Iterator, Sequence
from html import escape

from rich import filesize

from dqlite_dbapi import DatabaseLoad, Health, Inspection, LoadFigures, MemberHealth
from dqlite_dbapi.cli.status import STATES, busiest_locks, describe_member, describe_reach, state_of
from dqlite_dbapi.cli.status_server.recent_checks import LOAD_SECONDS, HistoryView, LogEntry, Sample
from dqlite_dbapi.protocol.load_figures import format_rate
from dqlite_dbapi.sql import without_values

_ICONS = ("\N{CHECK MARK}", "!", "\N{MULTIPLICATION X}", "?")
_TITLES = {
    "healthy": "Healthy",
    "degraded": "Degraded, but working",
    "down": "Not working",
    "unknown": "Unknown",
}
_DASH = "\N{EN DASH}"
_WIDTH, _HEIGHT = 1000, 200  # of the plots, in units of their own
_GRID = "".join(f'<path class="grid" d="M0 {y}H{_WIDTH}"/>' for y in (0, _HEIGHT // 2, _HEIGHT))
_KILO = 1000
_COLOURS = 8  # classes m0 to m7 in page.css
_FRAME = """<!doctype html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta name="color-scheme" content="light dark">
<title>{title}</title>
<link rel="icon" href="data:,">
<link rel="stylesheet" href="/page.css">
<script src="/page.js" defer></script>
<noscript><meta http-equiv="refresh" content="5"></noscript>
</head>
<body>
<main>
{body}
</main>
</body>
</html>
"""


def render(view: HistoryView, name: str = "dqlite", token: str = "") -> str:
    """Return the page as HTML. `name`: of the cluster.

    `token`: proves that a form comes from this page; "" if it shows no such forms.
    """
    name = escape(name)
    if view.health is None:
        body = '<header><p class="light waiting">?</p><h1>Checking the cluster</h1></header>'
        return _FRAME.format(title=name, body=body)

    parts = [
        _header(view.health, view.samples[-1].at, name),
        _warnings(view.health),
        _advice(view.health),
        _members(view),
        _load(view),
        _commits(view.health),
        _concurrency(view.health),
        _write_locks(view.health, token),
        _statements(view, token),
        _databases(view),
        _latency(view.samples),
        _leaders(view),
        _log(view.log),
    ]
    state = STATES[state_of(view.health)]
    return _FRAME.format(title=f"{name} {_DASH} {state}", body="\n".join(filter(None, parts)))


def _time(at: float) -> str:
    return time.strftime("%H:%M:%S", time.localtime(at))


def _header(health: Health, at: float, cluster: str) -> str:
    state = state_of(health)
    name = STATES[state]
    if not health.has_quorum:
        margin = "no quorum"
    elif health.survives:
        margin = f"{health.survives} more may fail"
    else:
        margin = "none may fail now"

    voters = (
        f"{health.voters_reachable} of {health.voters} voters available, {health.quorum} needed"
    )
    votes = f"{voters} {_DASH} {margin}" if health.is_known else "the list of members is unknown"
    leader = f"led by {escape(health.leader)}" if health.leader else "no leader"
    if health.is_out_of_reach:
        votes = describe_reach(health)
        if not health.leader:
            leader = "leader not reached"

    return (
        f'<header class="{name}"><p class="light {name}" aria-hidden="true">{_ICONS[state]}</p>'
        f"<div><h1>{cluster}: {_TITLES[name].lower()}</h1><p>{votes}</p>"
        f'<p class="quiet">{leader}, as of <time>{_time(at)}</time></p></div></header>'
    )


def _warnings(health: Health) -> str:
    if not health.warnings:
        return ""
    items = "".join(f"<li>{escape(warning)}</li>" for warning in health.warnings)
    return f'<section class="warnings"><h2>Warnings</h2><ul>{items}</ul></section>'


def _advice(health: Health) -> str:
    items = "".join(f"<li>{escape(advice)}.</li>" for advice in health.advice)
    return f'<section class="advice"><h2>Advice</h2><ul>{items}</ul></section>' if items else ""


def _members(view: HistoryView) -> str:
    assert view.health is not None  # noqa: S101 - checked in `render`
    classes = _colours(view.samples)
    rows = "".join(
        _member(member, classes.get(member.address, ""), view.inspections.get(member.address))
        for member in sorted(view.health.members, key=lambda member: member.address)
    )

    heads = "".join(
        f'<th scope="col"{kind}>{name}</th>'
        for name, kind in (
            ("Member", ""),
            ("Role", ""),
            ("State", ""),
            ("Round trip", ' class="number"'),
            ("Age of copy", ' class="number extra"'),
            ("Cache", ' class="number extra"'),
            ("Misses", ' class="number extra"'),
            ("Weight", ' class="number extra"'),
            ("Domain", ' class="number extra"'),
            ("Release", ' class="number extra"'),
        )
    )

    return (
        '<section class="members"><h2>Members</h2>'
        f"<table><thead><tr>{heads}</tr></thead><tbody>{rows}</tbody></table></section>"
    )


def _number(value: object, kind: str = "number") -> str:
    return f'<td class="{kind}">{_DASH if value is None else escape(str(value))}</td>'


def _member(member: MemberHealth, colour: str, inspection: Inspection | None) -> str:
    state = describe_member(member)
    kind = {"leader": "leads", "answers": ""}.get(state, "lost")
    age = inspection.age if inspection is not None else None
    copy_age = None if age is None else f"{age:.1f} s old"
    trip = None if member.round_trip is None else f"{member.round_trip:.1f} ms"
    number = "?" if member.id is None else member.id
    cache = member.cache
    use = cache.describe_use() if cache else None
    misses = cache.describe_misses() if cache else None
    extras = (copy_age, use, misses, member.weight, member.failure_domain, member.release_name)

    return (
        f'<tr class="{kind}"><th scope="row"><span class="key {colour}"></span>'
        f'{escape(member.address)} <span class="quiet extra">{number}</span></th>'
        f"<td>{escape(member.role_name)}</td>"
        f'<td><span class="state">{state}</span></td>'
        f"{_number(trip)}{''.join(_number(each, 'number extra') for each in extras)}</tr>"
    )


def _statements(view: HistoryView, token: str) -> str:
    """List long-running statements, the oldest first."""
    running = [each for member in view.inspections.values() for each in member.statements]
    rows = "".join(
        f"<tr>{_number(f'{statement.seconds:.1f} s')}"
        f"<td><code>{escape(without_values(statement.sql))}</code></td>"
        f"{_end_form('/cancel', statement.session, token)}</tr>"
        for statement in sorted(running, key=lambda each: -each.seconds)
    )
    if not rows:
        return ""
    return (
        '<section class="statements"><h2>Running statements</h2>'
        f"<table><tbody>{rows}</tbody></table></section>"
    )


def _commits(health: Health) -> str:
    """Show the progress of large COMMITs."""
    rows = "".join(
        f'<tr><td><progress max="{commit.size}" value="{commit.sent}"></progress></td>'
        f"<td>{escape(commit.database)}: {commit.describe()}"
        f' <span class="quiet">session {commit.session}</span></td></tr>'
        for commit in health.commits
    )
    if not rows:
        return ""
    return (
        '<section class="statements"><h2>Large commits</h2>'
        f"<table><tbody>{rows}</tbody></table></section>"
    )


def _concurrency(health: Health) -> str:
    """Show the counts of concurrent transactions, if programs use them."""
    if health.concurrency is None or not health.concurrency.is_used:
        return ""
    return (
        '<section class="statements"><h2>Concurrent transactions</h2>'
        f"<p>{escape(health.concurrency.describe())}</p></section>"
    )


def _write_locks(health: Health, token: str) -> str:
    """List the holders of long-held write locks, the oldest first."""
    rows = "".join(
        f"<tr>{_number(f'{lock.seconds:.1f} s')}<td>{escape(lock.database)}: {escape(lock.address)}"
        f' <span class="quiet">session {lock.session}, {lock.state}, {lock.waiting} waiting</span>'
        f"<br><code>{escape(lock.sql)}</code></td>"
        f"{_end_form('/terminate', lock.session, token)}</tr>"
        for lock in health.write_locks
    )
    if not rows:
        return ""
    return (
        '<section class="statements"><h2>Write locks</h2>'
        f"<table><tbody>{rows}</tbody></table></section>"
    )


def _end_form(path: str, session: int, token: str) -> str:
    if not token:
        return ""
    return (
        f'<td class="number"><form method="post" action="{path}">'
        f'<input type="hidden" name="token" value="{token}">'
        f'<button name="session" value="{session}">End</button></form></td>'
    )


def _databases(view: HistoryView) -> str:
    """List databases with their sizes."""
    if not view.inspections:
        return ""
    rows = "".join(
        f'<tr><th scope="row">{escape(name)}</th>{_number(filesize.decimal(size))}</tr>'
        for name, size in view.databases.items()
    )
    note = ""
    if load := view.health and view.health.load:
        some = "; the busiest are listed" if load.size > sum(view.databases.values()) else ""
        note = f' <span class="quiet">{filesize.decimal(load.size)} in all{some}</span>'
    return (
        f'<section class="databases"><h2>Databases{note}</h2>'
        f"<table><tbody>{rows}</tbody></table></section>"
    )


def _load(view: HistoryView) -> str:
    """Plot the last ten minutes, and list the busiest write locks."""
    if all(sample.total is None for sample in view.loads):
        return ""
    totals = [(sample.at, sample.total) for sample in view.loads]
    busiest = [(sample.at, sample.busiest) for sample in view.loads]
    shares = {"lock_held": "held", "lock_idle": "idle"}
    plots = (
        _load_plot("Commits a second", totals, {"commits": "commits", "busy_errors": "Busy"}),
        _load_plot("Statements a second", totals, {"reads": "reads", "writes": "writes"}),
        _load_plot("Busiest write lock, % of the time", busiest, shares, in_percent=True),
    )
    load = view.health and view.health.load
    rows = "".join(map(_lock_row, busiest_locks(load))) if load else ""
    table = f"<table><tbody>{rows}</tbody></table>" if rows else ""
    return (
        '<section class="load"><h2>Load <span class="quiet">in the last ten minutes</span></h2>'
        f'<div class="plots">{"".join(plots)}</div>{table}</section>'
    )


def _lock_row(database: DatabaseLoad) -> str:
    bar = "".join(
        f'<rect class="{name}" width="{getattr(database.rates, name) * _WIDTH:.0f}"'
        f' height="{_HEIGHT}"/>'
        for name in ("lock_held", "lock_idle")
    )
    text = database.describe_lock()
    return (
        f'<tr><th scope="row">{escape(database.name)}</th>'
        f'<td class="extra">{_svg("bar", text, bar)}</td><td>{text}</td></tr>'
    )


def _times(first: float, last: float) -> str:
    ticks = (first, (first + last) / 2, last)
    return f'<p class="times">{"".join(f"<span>{_time(at)}</span>" for at in ticks)}</p>'


def _latency(samples: Sequence[Sample]) -> str:
    top = _scale_top(trip for each in samples for trip in each.round_trips.values())
    return (
        '<section class="wide"><h2>Round trip, ms</h2>'
        f"{_with_scale(_latency_plot(samples, top), top)}"
        f"{_times(samples[0].at, samples[-1].at)}{_legend(samples)}</section>"
    )


def _leaders(view: HistoryView) -> str:
    count = view.leader_changes
    text = f"{count} change{'' if count == 1 else 's'} since the start"
    return (
        f'<section class="wide"><h2>Leader <span class="quiet">{text}</span></h2>'
        f'<div class="strip">{_leader_plot(view.samples)}</div>'
        f"{_times(view.samples[0].at, view.samples[-1].at)}</section>"
    )


def _legend(samples: Sequence[Sample]) -> str:
    items = "".join(
        f'<li><span class="key {colour}"></span>{escape(address)}</li>'
        for address, colour in _colours(samples).items()
    )
    return f'<ul class="legend">{items}<li><span class="key none"></span>no leader</li></ul>'


def _log(log: Sequence[LogEntry]) -> str:
    items = "".join(
        f"<li><time>{_time(entry.at)}</time> {escape(entry.text)}</li>" for entry in reversed(log)
    )
    content = f"<ol>{items}</ol>" if items else '<p class="quiet">nothing has changed yet</p>'
    return f'<section class="notes"><h2>Events</h2>{content}</section>'


# -- plots: SVG that stretches to its box, so the text beside them is HTML


def _colours(samples: Sequence[Sample]) -> dict[str, str]:
    """Return the CSS class of each member's colour, by address."""
    seen = {address for sample in samples for address in sample.round_trips}
    seen |= {sample.leader for sample in samples if sample.leader}
    return {address: f"m{number % _COLOURS}" for number, address in enumerate(sorted(seen))}


def _with_scale(plot: str, top: float) -> str:
    ticks = (f"{at / _KILO:g}k" if at >= _KILO else f"{at:g}" for at in (top, top / 2, 0))
    scale = "".join(f"<span>{tick}</span>" for tick in ticks)
    return f'<div class="plot"><p class="scale" aria-hidden="true">{scale}</p>{plot}</div>'


def _scale_top(values: Iterable[float]) -> float:
    """Return the upper end of a scale: 1, 2 or 5 times a power of ten."""
    highest = max([1.0, *values])
    power = 10.0 ** math.floor(math.log10(highest))
    return next(step * power for step in (1, 2, 5, 10) if step * power >= highest)


class _Scale:
    """Converts times and values to coordinates of a plot."""

    def __init__(self, first: float, last: float, top: float) -> None:
        self._first = first
        self._span = max(last - first, 1e-9)
        self._top = top

    def x(self, at: float) -> float:
        return (at - self._first) / self._span * _WIDTH

    def y(self, value: float) -> float:
        return _HEIGHT - value / self._top * _HEIGHT


def _leaderships(samples: Sequence[Sample]) -> Iterator[tuple[str | None, float, float]]:
    """Yield (leader, start, end) for each leadership. A check counts until the next one."""
    start = samples[0].at
    leader = samples[0].leader
    for sample in samples[1:]:
        if sample.leader != leader:
            yield leader, start, sample.at
            start = sample.at
            leader = sample.leader
    yield leader, start, samples[-1].at


def _line(points: Iterable[tuple[float, float | None]], colour: str, scale: _Scale) -> str:
    """Return an SVG line through times and values, with gaps where a value is None."""
    parts = []
    is_drawing = False
    for at, value in points:
        if value is not None:
            verb = "L" if is_drawing else "M"
            parts.append(f"{verb}{scale.x(at):.1f} {scale.y(value):.1f}")
            # A tiny line makes a single response between two gaps visible.
            if not is_drawing:
                parts.append("h.1")
        is_drawing = value is not None
    return f'<path class="line {colour}" d="{"".join(parts)}"/>'


def _svg(kind: str, text: str, shapes: str) -> str:
    return (
        f'<svg class="{kind}" viewBox="0 0 {_WIDTH} {_HEIGHT}" preserveAspectRatio="none"'
        f' role="img" aria-label="{escape(text)}">{shapes}</svg>'
    )


def _latency_plot(samples: Sequence[Sample], top: float) -> str:
    """Plot the round trips of all members; times without a leader are shaded."""
    scale = _Scale(samples[0].at, samples[-1].at, top)
    shades = "".join(
        f'<rect class="gap" x="{scale.x(start):.1f}" y="0"'
        f' width="{scale.x(end) - scale.x(start):.1f}" height="{_HEIGHT}"/>'
        for leader, start, end in _leaderships(samples)
        if leader is None
    )
    lines = "".join(
        _line(((each.at, each.round_trips.get(address)) for each in samples), colour, scale)
        for address, colour in _colours(samples).items()
    )

    newest = samples[-1].round_trips
    text = ", ".join(f"{address} {trip:.1f} ms" for address, trip in sorted(newest.items()))
    return _svg("latency", f"Round trips, now: {text or 'none'}", shades + _GRID + lines)


def _load_plot(
    title: str,
    samples: Sequence[tuple[float, LoadFigures | None]],
    labels: dict[str, str],
    *,
    in_percent: bool = False,
) -> str:
    """Plot the fields that `labels` names, with their newest values below."""
    factor = 100 if in_percent else 1
    series = {
        name: [(at, getattr(rates, name) * factor if rates else None) for at, rates in samples]
        for name in labels
    }
    values = (value or 0 for points in series.values() for _, value in points)
    top = factor if in_percent else _scale_top(values)
    last = samples[-1][0]
    scale = _Scale(last - LOAD_SECONDS, last, top)
    lines = "".join(_line(series[name], name, scale) for name in labels)
    legend = "".join(
        f'<li><span class="key {name}"></span>{labels[name]}'
        f" <b>{_DASH if points[-1][1] is None else format_rate(points[-1][1])}</b></li>"
        for name, points in series.items()
    )
    return (
        f"<figure><figcaption>{title}</figcaption>"
        f"{_with_scale(_svg('rates', title, _GRID + lines), top)}"
        f'{_times(last - LOAD_SECONDS, last)}<ul class="legend">{legend}</ul></figure>'
    )


def _leader_plot(samples: Sequence[Sample]) -> str:
    """Return a strip that shows, by colour, which member was the leader."""
    scale = _Scale(samples[0].at, samples[-1].at, 1.0)
    classes = _colours(samples)
    leaderships = list(_leaderships(samples))
    shapes = "".join(
        f'<rect class="{classes[leader] if leader else "gap"}" x="{scale.x(start):.1f}" y="0"'
        f' width="{scale.x(end) - scale.x(start):.1f}" height="{_HEIGHT}"/>'
        for leader, start, end in leaderships
    )
    text = ", then ".join(leader or "no leader" for leader, _, _ in leaderships)
    return _svg("leaders", f"Leaders: {text}", shapes)
