"""The page of `serve-status`: HTML with plots in SVG, which also works without JavaScript."""

from __future__ import annotations

import math
import time
from collections.abc import Iterator, Sequence
from html import escape

from rich import filesize

from dqlite_dbapi import Health, Inspection, MemberHealth
from dqlite_dbapi.cli.status import STATES, describe_member, describe_reach, state_of
from dqlite_dbapi.cli.status_server.history import HistoryView, LogEntry, Sample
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
        _members(view),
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
    rate = view.transactions_per_second
    note = "" if rate is None else f' <span class="quiet">{rate:.0f} transactions a second</span>'
    return (
        f'<section class="databases"><h2>Databases{note}</h2>'
        f"<table><tbody>{rows}</tbody></table></section>"
    )


def _times(samples: Sequence[Sample]) -> str:
    first = samples[0].at
    last = samples[-1].at
    ticks = (first, (first + last) / 2, last)
    return f'<p class="times">{"".join(f"<span>{_time(at)}</span>" for at in ticks)}</p>'


def _latency(samples: Sequence[Sample]) -> str:
    top = _scale_top(samples)
    scale = "".join(f"<span>{value:g}</span>" for value in (top, top / 2, 0))
    return (
        '<section class="wide"><h2>Round trip, ms</h2><div class="plot">'
        f'<p class="scale" aria-hidden="true">{scale}</p>{_latency_plot(samples, top)}</div>'
        f"{_times(samples)}{_legend(samples)}</section>"
    )


def _leaders(view: HistoryView) -> str:
    count = view.leader_changes
    text = f"{count} change{'' if count == 1 else 's'} since the start"
    return (
        f'<section class="wide"><h2>Leader <span class="quiet">{text}</span></h2>'
        f'<div class="strip">{_leader_plot(view.samples)}</div>{_times(view.samples)}</section>'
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


def _scale_top(samples: Sequence[Sample]) -> float:
    """Return the upper end of the scale in ms: 1, 2 or 5 times a power of ten."""
    highest = max((trip for each in samples for trip in each.round_trips.values()), default=0.0)
    highest = max(highest, 1.0)
    power = 10.0 ** math.floor(math.log10(highest))
    return next(step * power for step in (1, 2, 5, 10) if step * power >= highest)


class _Scale:
    """Converts times and round trips to coordinates of a plot."""

    def __init__(self, samples: Sequence[Sample], top: float) -> None:
        self._first = samples[0].at
        self._span = max(samples[-1].at - self._first, 1e-9)
        self._top = top

    def x(self, at: float) -> float:
        return (at - self._first) / self._span * _WIDTH

    def y(self, trip: float) -> float:
        return _HEIGHT - trip / self._top * _HEIGHT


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


def _path(samples: Sequence[Sample], address: str, scale: _Scale) -> str:
    """Return an SVG path of a member's round trips, with gaps where it did not respond."""
    parts = []
    is_drawing = False
    for sample in samples:
        trip = sample.round_trips.get(address)
        if trip is not None:
            verb = "L" if is_drawing else "M"
            parts.append(f"{verb}{scale.x(sample.at):.1f} {scale.y(trip):.1f}")
            # A tiny line makes a single response between two gaps visible.
            if not is_drawing:
                parts.append("h.1")
        is_drawing = trip is not None
    return "".join(parts)


def _svg(kind: str, text: str, shapes: str) -> str:
    return (
        f'<svg class="{kind}" viewBox="0 0 {_WIDTH} {_HEIGHT}" preserveAspectRatio="none"'
        f' role="img" aria-label="{escape(text)}">{shapes}</svg>'
    )


def _latency_plot(samples: Sequence[Sample], top: float) -> str:
    """Plot the round trips of all members; times without a leader are shaded."""
    scale = _Scale(samples, top)
    grid = "".join(
        f'<path class="grid" d="M0 {height}H{_WIDTH}"/>'
        for height in (0, _HEIGHT // 2, _HEIGHT)
    )  # fmt: skip
    shades = "".join(
        f'<rect class="gap" x="{scale.x(start):.1f}" y="0"'
        f' width="{scale.x(end) - scale.x(start):.1f}" height="{_HEIGHT}"/>'
        for leader, start, end in _leaderships(samples)
        if leader is None
    )
    lines = "".join(
        f'<path class="line {colour}" d="{_path(samples, address, scale)}"/>'
        for address, colour in _colours(samples).items()
    )

    newest = samples[-1].round_trips
    text = ", ".join(f"{address} {trip:.1f} ms" for address, trip in sorted(newest.items()))
    return _svg("latency", f"Round trips, now: {text or 'none'}", shades + grid + lines)


def _leader_plot(samples: Sequence[Sample]) -> str:
    """Return a strip that shows, by colour, which member was the leader."""
    scale = _Scale(samples, 1.0)
    classes = _colours(samples)
    leaderships = list(_leaderships(samples))
    shapes = "".join(
        f'<rect class="{classes[leader] if leader else "gap"}" x="{scale.x(start):.1f}" y="0"'
        f' width="{scale.x(end) - scale.x(start):.1f}" height="{_HEIGHT}"/>'
        for leader, start, end in leaderships
    )
    text = ", then ".join(leader or "no leader" for leader, _, _ in leaderships)
    return _svg("leaders", f"Leaders: {text}", shapes)
