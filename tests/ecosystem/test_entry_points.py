"""What is loaded into other people's processes, with the oldest and a middle version of each host.

The newest is the one that is installed, and that all other tests use; `make oldest` repeats the
dialect's with SQLAlchemy 2.0. Others are installed once, into `build/hosts`.
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.release, pytest.mark.programs]

HOSTS = Path(__file__).parents[2] / "build" / "hosts"
ALEMBIC = """
import alembic.command
from alembic.runtime.migration import MigrationContext
print(MigrationContext.configure(dialect_name="dqlite").impl.transactional_ddl)
"""
SQLALCHEMY = """
import sys
import sqlalchemy
with sqlalchemy.create_engine(sys.argv[1]).connect() as connection:
    print(connection.scalar(sqlalchemy.text("SELECT 41 + 1")) == 42)
"""
OPENTELEMETRY = """
import sys
from opentelemetry.instrumentation.auto_instrumentation import initialize
initialize()
import dqlite_dbapi
with dqlite_dbapi.connect(sys.argv[1]) as connection:
    print(hasattr(connection.cursor().execute, "__wrapped__"))
"""
PYTEST = """
import pathlib, pytest, sys, tempfile
test = pathlib.Path(tempfile.mkdtemp(), "test_plugin.py")
test.write_text("def test(dqlite_options): assert dqlite_options == {}")
others = ["randomly", "xdist", "xdist.looponfail", "timeout", "anyio", "hypothesispytest"]
print(pytest.main(["-q", str(test), *(f"-pno:{name}" for name in others)]) == 0)
"""


def telemetry(packages, api):
    """The packages of OpenTelemetry that belong together."""
    names = ("distro", "instrumentation", "instrumentation-dbapi", "semantic-conventions")
    return [
        *(f"opentelemetry-{name}=={packages}" for name in names),
        *(f"opentelemetry-{name}=={api}" for name in ("api", "sdk")),
        *("importlib-metadata==8.7.0", "zipp"),
    ]


def installed(*requirements):
    """A folder with these versions, for the front of the path."""
    folder = HOSTS / requirements[0]
    if not folder.exists():
        made = HOSTS / f"{os.getpid()}"
        command = [sys.executable, "-m", "pip", "install", "--quiet", "--no-input", "--no-deps"]
        command += ["--no-compile", "--disable-pip-version-check", "--no-warn-conflicts"]
        subprocess.run([*command, "--target", str(made), *requirements], check=True)
        made.rename(folder)
    return folder


@pytest.mark.parametrize(
    ("code", "requirements"),
    [
        (ALEMBIC, ["alembic==1.18.0"]),
        (ALEMBIC, ["alembic==1.19.2"]),
        (SQLALCHEMY, ["sqlalchemy==2.0.45"]),
        (OPENTELEMETRY, telemetry("0.58b0", "1.37.0")),
        (OPENTELEMETRY, telemetry("0.62b1", "1.41.1")),
        (PYTEST, ["pytest==7.4.4"]),
        (PYTEST, ["pytest==8.3.0"]),
    ],
    ids=lambda value: value[0] if isinstance(value, list) else "",
)
def test_entry_points_load_with_older_versions_of_their_host_libraries(
    code, requirements, single, database
):
    environment = {**os.environ, "PYTHONPATH": str(installed(*requirements))}
    environment |= {f"OTEL_{kind}_EXPORTER": "none" for kind in ("TRACES", "METRICS", "LOGS")}
    url = f"dqlite://{single.addresses[0]}/{database}"
    done = subprocess.run(
        [sys.executable, "-c", code, url],
        env=environment, capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stderr
    assert done.stdout.split()[-1] == "True", done.stdout + done.stderr
