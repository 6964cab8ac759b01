"""PEP 249's module interface, and what an import costs."""

from __future__ import annotations

import pickle
import subprocess
import sys

import pytest

import dqlite_dbapi
import dqlite_node.data.offline.recovery
import dqlite_node.restore.restore  # noqa: F401 - so that `_kinds` finds the errors of these two

pytestmark = pytest.mark.versions


def test_module_has_the_pep_249_globals():
    assert dqlite_dbapi.apilevel == "2.0"
    assert dqlite_dbapi.threadsafety == 2
    assert dqlite_dbapi.paramstyle == "qmark"
    assert dqlite_dbapi.sqlite_version_info >= (3, 40)


def test_exception_hierarchy_follows_pep_249():
    d = dqlite_dbapi
    assert issubclass(d.Warning, Exception)
    assert issubclass(d.InterfaceError, d.Error)
    for kind in (d.DataError, d.OperationalError, d.IntegrityError, d.InternalError,
                 d.ProgrammingError, d.NotSupportedError):  # fmt: skip
        assert issubclass(kind, d.DatabaseError)
    for kind in (d.ConnectionLost, d.NotLeader, d.NoLeader, d.Busy, d.BusySnapshot, d.Timeout,
                 d.CommitUnknown):  # fmt: skip
        assert issubclass(kind, d.OperationalError)
        assert not (kind.is_retryable and kind.is_ambiguous)


def _kinds(kind):
    return {kind}.union(*map(_kinds, kind.__subclasses__()))


@pytest.mark.parametrize("kind", sorted(_kinds(dqlite_dbapi.Error), key=lambda kind: kind.__name__))
def test_errors_survive_pickling(kind):
    """Celery and multiprocessing send them: with all that says what happened, and what to do."""
    error = kind("lost", code=5, address="h:1", hint="wait")
    error.token = "of a transaction"
    copy = pickle.loads(pickle.dumps(error))  # noqa: S301
    assert (type(copy), str(copy), vars(copy)) == (kind, str(error), vars(error))


def test_import_loads_no_heavy_modules():
    check = "import sys, dqlite_dbapi; print(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", check], capture_output=True, text=True, check=True)
    assert not {"asyncio", "ssl", "sqlalchemy", "cffi"} & set(done.stdout.split())


@pytest.mark.slow
@pytest.mark.parametrize(("wanted", "used"), [("c", "c"), ("python", "python"), ("", "c")])
def test_the_accelerator_can_be_chosen(wanted, used):
    check = "import dqlite_dbapi; print(dqlite_dbapi.accelerator)"
    environment = {"DQLITE_DBAPI_ACCEL": wanted, "PYTHONPATH": ":".join(sys.path)}
    done = subprocess.run([sys.executable, "-c", check], env=environment,
                          capture_output=True, text=True, check=True)  # fmt: skip
    assert done.stdout.split() == [used]
