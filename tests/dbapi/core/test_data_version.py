"""Programs that poll PRAGMA data_version notice each commit, also across sessions."""

from __future__ import annotations

import pytest

QUESTIONS = ["PRAGMA data_version", "PRAGMA main.data_version", "SELECT * FROM pragma_data_version"]


@pytest.mark.parametrize("consistency", ["leader", "stale"])
@pytest.mark.parametrize("sql", QUESTIONS)
def test_data_version_never_repeats_across_reconnects(connect, sql, consistency):
    watcher, writer = connect(consistency=consistency), connect(autocommit=True)
    writer.execute("CREATE TABLE job (n)")
    seen = []
    for loses_session in (False, True, True, False, True):
        seen += watcher.execute(sql).fetchone()
        assert watcher.execute(sql).fetchone() == (seen[-1],)
        if loses_session:  # as in a failover
            watcher.executor.session.drop()
        writer.execute("INSERT INTO job VALUES (1)")
    assert seen == sorted(set(seen))
