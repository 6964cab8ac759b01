"""Raises a signal handler's exception at each point of the driver where CPython may run one."""

import dis
import random
import sys

from tests.faults.transactions.program import Program
from tests.faults.transactions.statements import SIZE_LIMITS
from tests.faults.transactions.wire import SoftTimeLimit

_RESUME = dis.opmap.get("RESUME")
#: These end a transaction, but no `try` covers the start of a function.
_ENDING = (
    "dqlite_dbapi.transaction.__exit__",
    "dqlite_dbapi.connection.__exit__",
    "dqlite_dbapi.connection.rollback",
)


def _runs_handlers(frame, event, called):
    """CPython does so when a function begins or resumes, and after a call into C.

    A `with` block is protected from the end of `__enter__` on. Python 3.14 has a gap there, which
    tests/dbapi/test_signals.py shows with real signals.
    """
    if event != "call":
        return event == "c_return" and called.__name__ != "__enter__"
    code, offset = frame.f_code.co_code, frame.f_lasti
    return offset < 0 or (code[offset] == _RESUME and code[offset + 1] & 3 < 2)


def _is_unprotected(functions):
    """Whether no code of ours can handle an exception in these functions, the innermost first."""
    is_in_pool = any(each.startswith("sqlalchemy.pool.") for each in functions)
    return is_in_pool or functions[0] in _ENDING


class _Interrupter:
    """A profile function that raises at the first point that it has not seen before."""

    def __init__(self, program, rng, share):
        self.functions = []  #: where it has raised
        self._program = program
        self._rng = rng
        self._share = share
        self._exception = rng.choice([SoftTimeLimit, SoftTimeLimit, KeyboardInterrupt])
        self._seen = set()

    def __call__(self, frame, event, called):
        is_ours = "dqlite" in frame.f_globals.get("__name__", "")
        if not (is_ours and _runs_handlers(frame, event, called)):
            return

        frames = []
        while frame is not None and frame.f_code is not Program.run.__code__:
            frames.append(frame)
            frame = frame.f_back
        point = (len(self._program.rows), *((each.f_code, each.f_lasti) for each in frames))
        is_new = point not in self._seen
        self._seen.add(point)

        if is_new and self._rng.random() < self._share:
            self.functions = [
                f"{each.f_globals.get('__name__')}.{each.f_code.co_name}" for each in frames
            ]
            frames.clear()
            raise self._exception


async def interrupt_each_point(member, seed, *, share=1.0):
    """Return what goes wrong in the program of a seed; `share`: of the points that are tried."""
    member = member._replace(limits=list(SIZE_LIMITS))  # each run would wait for a time limit
    program = Program(member, seed, is_blocking=True)
    interrupter = _Interrupter(program, random.Random(seed), share)
    wrong = []
    runs = 0

    while interrupter.functions or not runs:
        runs += 1
        interrupter.functions = []
        async with program.connected():
            sys.setprofile(interrupter)
            outcome = await program.run()
            sys.setprofile(None)

            functions = interrupter.functions
            if not (functions and _is_unprotected(functions)):
                wrong += [f"{functions[:4]}: {each}" for each in await program.check(outcome)]

    print(f"{runs} runs of {program}")
    assert runs > 1
    return wrong
