"""The warning for revisions that test for the dialect name `sqlite`."""

from __future__ import annotations

import pytest
from alembic import command

from tests.support.migrations import Migrations

pytestmark = pytest.mark.oldest

ONLY_FOR_SQLITE = [
    'if name == "sqlite": pass',
    "if name != 'sqlite': pass",
    'if "sqlite" == name: pass',
    'if name in (\n    "mysql",\n    "sqlite",\n): pass',
    'if "sqlite" not in name: pass',
    'if name.startswith("sqlite"): pass',
    'match name:\n    case "sqlite": pass',
    'if name == "sqlite": pass  # written before the move to dqlite',
]
HARMLESS = [
    'if name in ("sqlite", "dqlite"): pass',
    'if name == "sqlite" or op.get_bind().dialect.is_dqlite: pass',
    'if name == "postgresql": pass',
    'sa.BigInteger().with_variant(sa.Integer, "sqlite")',
]


@pytest.fixture
def migrations(tmp_path, members, url_for, scheme):
    migrations = Migrations(tmp_path, url_for(members.addresses, scheme))
    for code in ONLY_FOR_SQLITE + HARMLESS:
        migrations.add(f"name = op.get_bind().dialect.name\n{code}")
    return migrations


def warned_files(log):
    return [message.split()[0] for message in log.messages if "sqlite+dqlite://" in message]


@pytest.mark.parametrize("scheme", ["dqlite"])
def test_each_revision_for_sqlite_is_named_when_it_runs(migrations, own_log):
    command.stamp(migrations.config, "head")
    command.upgrade(migrations.config, "head")
    assert warned_files(own_log) == []

    command.stamp(migrations.config, "base")
    command.upgrade(migrations.config, "head")
    assert warned_files(own_log) == [f"{number + 1}.py" for number in range(len(ONLY_FOR_SQLITE))]


@pytest.mark.parametrize("scheme", ["sqlite+dqlite"])
def test_dialect_named_sqlite_does_not_warn(migrations, own_log):
    command.upgrade(migrations.config, "head")
    assert warned_files(own_log) == []
