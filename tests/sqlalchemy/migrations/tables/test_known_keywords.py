"""What a revision asks for has its effect, is harmless, or gives a warning or an error."""

from __future__ import annotations

import pytest
import sqlalchemy as sa
from alembic.util import CommandError


@pytest.fixture(autouse=True)
def table(site):
    site.script("CREATE TABLE t (a, b); CREATE INDEX ix ON t (a)")


def test_an_unknown_operation_is_an_error(site):
    with pytest.raises(CommandError, match="does not support the operation rename_table"):
        site.batch(lambda batch: batch.impl.rename_table("t", "u"))


@pytest.mark.parametrize("method", ["alter_column", "drop_column"])
def test_an_unknown_keyword_is_an_error(site, method):
    with pytest.raises(CommandError, match=rf"{method}\(\) on dqlite .* keyword dqlite_usnig"):
        site.migrate(lambda op: getattr(op, method)("t", "b", dqlite_usnig="1"))


@pytest.mark.parametrize(
    ("keyword", "remedy"),
    [
        ("sqlite_on_conflict_not_null", "op.execute()"),
        ("unique", "create_unique_constraint()"),
        ("default", "model"),
    ],
)
def test_a_keyword_without_effect_gives_one_warning(site, caplog, keyword, remedy):
    site.batch(lambda batch: batch.alter_column("b", nullable=False, **{keyword: "a"}))
    (message,) = caplog.messages
    assert message.startswith(f"{keyword} has no effect in alter_column() of t")
    assert remedy in message
    assert "b NOT NULL" in site.sql()


def test_comments_and_keywords_of_other_databases_are_ignored_silently(site, caplog):
    site.batch(
        lambda batch: batch.drop_index("ix", postgresql_concurrently=True),
        lambda batch: batch.drop_column("a", mssql_drop_default=True, existing_type=sa.Text()),
        lambda batch: batch.alter_column("b", comment="x", existing_autoincrement=False),
        lambda batch: batch.alter_column("b", mysql_after="a"),
        lambda batch: batch.create_table_comment("x"),
    )
    assert site.sql() == "CREATE TABLE t (b)"
    assert not caplog.messages
