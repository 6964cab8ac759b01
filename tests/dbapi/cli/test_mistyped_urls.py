"""Commands that store nothing report a directory or a database that does not exist."""

import pytest

from dqlite_dbapi.cli.status import DEGRADED, HEALTHY

pytestmark = pytest.mark.slow


def test_read_reports_a_missing_database_only_if_the_url_names_it(run, url, database, cluster):
    done = run("cluster", "status", url, "--read", "--timeout", 10)
    assert done.exit_code == DEGRADED
    assert f"has no database {database!r}" in done.stdout
    done = run("cluster", "status", cluster.addresses[0], "--read", "--timeout", 10)
    assert done.exit_code == HEALTHY


@pytest.mark.parametrize(
    "command",
    ["cluster status", "cluster verify", "cluster ready --wait 0.1", "user list", "history",
     "doctor", "serve-status --port 0", "restore --at now --sql SELECT"],
)  # fmt: skip
def test_command_that_stores_nothing_makes_no_member_in_a_mistyped_dir(run, tmp_path, command):
    done = run(*command.split(), f"dqlite:///shop?dir={tmp_path}/dtaa")
    assert done.exit_code != 0
    assert "dtaa does not exist" in done.output
    assert not (tmp_path / "dtaa").exists()
