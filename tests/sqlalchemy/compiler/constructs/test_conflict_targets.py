"""An upsert whose target is the name of a constraint."""

from __future__ import annotations

import pytest
import sqlalchemy as sa
from sqlalchemy.dialects.postgresql import insert
from sqlalchemy.exc import CompileError, IntegrityError

accounts = sa.Table(
    "accounts",
    sa.MetaData(),
    sa.Column("id", sa.Integer, primary_key=True),
    sa.Column("login", sa.Text),
    sa.Column("mail", sa.Text, unique=True),
    sa.Column("n", sa.Integer),
    sa.UniqueConstraint("login", name="uq_login"),
)
WITHOUT_KEYS = sa.table("accounts", *(sa.column(each.name) for each in accounts.c))
FIRST = {"id": 1, "login": "a", "mail": "a", "n": 0}
KEYS = {"accounts_pkey": "id", "uq_login": "login", "accounts_mail_key": "mail"}


@pytest.mark.parametrize("table", [accounts, WITHOUT_KEYS], ids=["model", "stored"])
@pytest.mark.parametrize("name", KEYS)
def test_only_a_conflict_on_the_named_key_is_handled(connection, table, name):
    accounts.create(connection)
    connection.execute(accounts.insert(), FIRST)
    update = insert(table).on_conflict_do_update(constraint=name, set_={"n": table.c.n + 1})
    for statement in (update, insert(table).on_conflict_do_nothing(constraint=name)):
        for column in KEYS.values():
            row = {"id": 2, "login": "b", "mail": "b", column: FIRST[column]}
            if column == KEYS[name]:
                connection.execute(statement, row)
            else:
                with pytest.raises(IntegrityError):
                    connection.execute(statement, row)
    assert connection.execute(accounts.select()).all() == [(1, "a", "a", 1)]


def test_unknown_name_is_refused(connection):
    accounts.create(connection)
    with pytest.raises(CompileError, match=r"named uq_other.*index_elements"):
        connection.execute(insert(accounts).on_conflict_do_nothing(constraint="uq_other"), FIRST)
