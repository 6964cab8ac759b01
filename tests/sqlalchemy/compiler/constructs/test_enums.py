"""The manual's index serves the order of an enum."""

from __future__ import annotations

from pathlib import Path

import sqlalchemy as sa

from tests.support.reader import blocks

PAGE = Path(__file__).parents[4] / "docs" / "topics" / "coming-from-postgresql.md"


def test_the_next_job_is_found_without_a_sort(connection, plan):
    (block,) = (each for each in blocks(PAGE, "python") if "next_job" in each.code)
    exec(block.code, names := {"sa": sa})  # noqa: S102
    jobs = names["jobs"]
    jobs.create(connection)
    connection.execute(jobs.insert(), [{"status": "done"}, {"status": "new"}])
    query = sa.select(jobs.c.status).order_by(jobs.c.status, jobs.c.at).limit(1)
    assert connection.scalar(query) == "new"
    assert plan(query) == "SCAN jobs USING INDEX next_job"
