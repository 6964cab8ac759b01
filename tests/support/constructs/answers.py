"""Runs a probe, and compares its answer with that of PostgreSQL."""

from __future__ import annotations

import inspect
import ipaddress
import math
import signal
from decimal import Decimal

import sqlalchemy as sa


def give_up(*_):
    """End a probe that takes too long: a handler for the alarm signal."""
    raise TimeoutError("the probe did not end")


def run(connection, build):
    """Return the rows of each statement, or the error. Nothing stays written."""
    # SQLAlchemy iterates without end over some wrong arguments.
    signal.signal(signal.SIGVTALRM, give_up)
    signal.setitimer(signal.ITIMER_VIRTUAL, 0.5)
    try:
        built, answers = build(), []
        for step in built if isinstance(built, list) else [built]:
            if inspect.ismethod(step):
                step(connection)
                continue
            result = (
                connection.execute(*step) if isinstance(step, tuple) else connection.execute(step)
            )
            try:
                answers += [[tuple(row) for row in result]] if result.returns_rows else []
            except (
                TypeError,
                ValueError,
                AttributeError,
                LookupError,
            ) as error:  # of the result's type
                error.stored = [connection.execute(step).cursor.fetchall()]
                raise
        return answers
    except sa.exc.IntegrityError:
        return [[("IntegrityError",)]]  # a conflict that is swallowed is a silent difference too
    except Exception as error:
        return error.with_traceback(None)
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        connection.rollback()


def is_same(ours, theirs):
    """Whether two answers are equal, but for the last digits of numbers."""
    if isinstance(ours, list | tuple) and isinstance(theirs, list | tuple):
        return len(ours) == len(theirs) and all(map(is_same, ours, theirs, strict=False))
    if isinstance(ours, int | float | Decimal) and isinstance(theirs, int | float | Decimal):
        return math.isclose(ours, theirs, rel_tol=1e-9, abs_tol=1e-9)
    if isinstance(theirs, ipaddress.IPv4Address | ipaddress.IPv4Interface | ipaddress.IPv4Network):
        theirs = str(theirs)
    return ours == theirs


def differs_in_silence(ours, theirs):
    """If only reading a value fails, a condition or an UPDATE would still take the wrong one."""
    if isinstance(ours, Exception):
        return hasattr(ours, "stored") and not is_same(ours.stored, theirs)
    return not is_same(ours, theirs)


def catalogs(ours, theirs):
    """Return the arguments for `probes`: signs, shared functions, and window functions."""

    def names(connection, sql):
        return set(connection.scalars(sa.text(sql)))

    signs = "SELECT oprname FROM pg_operator WHERE oprkind = 'b' AND oprname !~ '^[*#~].*[<=>]'"
    own = names(ours, "SELECT name FROM pragma_function_list WHERE name NOT GLOB 'numeric_*'")
    shared = own & (names(theirs, "SELECT proname FROM pg_proc") | {"nullif", "trim"})
    windows = names(theirs, "SELECT proname FROM pg_proc WHERE prokind = 'w'")
    return sorted(names(theirs, signs)), sorted(shared), windows
