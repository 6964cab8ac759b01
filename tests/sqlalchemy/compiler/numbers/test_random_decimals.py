"""Random work with decimals gives PostgreSQL's answers, also on rows that floats have left inexact.

Only the manual's differences are allowed: a long value may be refused, a quotient has 14 certain
digits, and a long result that SQL compares has 15. `EXAMPLES=1000` runs more than the usual few.
"""

from __future__ import annotations

import operator
import os
import random
from collections import Counter
from decimal import Decimal, localcontext

import pytest
import sqlalchemy as sa
from sqlalchemy import cast, func, orm

pytestmark = [pytest.mark.programs, pytest.mark.slow]

EXAMPLES = int(os.environ.get("EXAMPLES", "60"))
#: Each column's type, and the digits and places of its values.
COLUMNS = {
    "net": (sa.Numeric(12, 2), 7, 2),
    "tax": (sa.Numeric(12, 2), 5, 2),
    "rate": (sa.Numeric(7, 4), 5, 4),
    "fine": (sa.Numeric(18, 8), 12, 8),
    "plain": (sa.Numeric(), 6, 3),
    "serial": (sa.Numeric(20, 0), 18, 0),
    "wide": (sa.Numeric(38, 18), 9, 6),
    "count": (sa.BigInteger(), 1, 0),
}
COMMON = ["net", "net", "net", "tax", "tax", "rate", "fine", "plain", "wide"]
COMPARISONS = operator.lt, operator.le, operator.eq, operator.ne, operator.ge, operator.gt
metadata = sa.MetaData()


def new_table(name, *more):
    return sa.Table(
        name, metadata, sa.Column("id", sa.Integer, primary_key=True, autoincrement=False), *more
    )


def money(*names):
    return [sa.Column(name, sa.Numeric(12, 2)) for name in names]


t = new_table(
    "sample",
    sa.Column("shop", sa.Integer),
    *(sa.Column(name, each[0]) for name, each in COLUMNS.items()),
)
sa.Index("by_net", t.c.net)
target = new_table("target", *(sa.Column(name, each[0]) for name, each in COLUMNS.items()))
invoice = new_table(
    "invoice",
    *money("net", "tax", "total", "paid"),
    sa.CheckConstraint("total = net + tax"),
    sa.Column("vat", sa.Numeric(12, 2), sa.Computed("net * 0.19", persisted=True)),
)
invoice.append_constraint(sa.CheckConstraint(invoice.c.paid - invoice.c.tax <= invoice.c.net))
account = new_table("account", *money("balance"), sa.CheckConstraint("balance >= 0"))


class Account:
    """An account for the ORM."""


orm.registry().map_imperatively(Account, account)


def number(rng, digits=4, places=2):
    """Half of them are few different values, so that many sums are equal."""
    if rng.random() < 0.5:
        return Decimal(rng.randint(-3, 12)) / (10 if places else 1)
    return Decimal(rng.randint(-(10**digits) // 4, 10**digits - 1)).scaleb(-places)


def value(rng, name):
    found = number(rng, *COLUMNS[name][1:])
    return int(found) if name == "count" else found


def expression(rng, depth, notes, divides=True):
    def sub():
        return expression(rng, depth - 1, notes, divides)

    def other():
        return rng.choice(
            [
                sub,
                sub,
                lambda: number(rng),
                lambda: number(rng, 4, 4),
                lambda: rng.randint(-2, 12),
                lambda: t.c["count"],
            ]
        )()

    def divisor():
        # PostgreSQL's dialect would round a bare Decimal to the scale of the other side.
        return rng.choice(
            [
                *(sa.literal(Decimal(each)) for each in ("0.10", "0.05", "1.19")),
                3,
                12,
                100,
                func.nullif(t.c.tax, 0, type_=t.c.tax.type),
            ]
        )

    def quotient():
        notes.add("quotient")
        return expression(rng, depth - 1, notes, False) / divisor()

    def exact():
        # What jumps, as rounding does, would show PostgreSQL's last digit of a quotient.
        return expression(rng, depth - 1, notes, False)

    if depth <= 0 or rng.random() < 0.15:
        return t.c["serial" if rng.random() < 0.03 else rng.choice(COMMON)]
    return rng.choice(
        [
            lambda: sub() + other(),
            lambda: sub() + other(),
            lambda: sub() - other(),
            lambda: sub() - other(),
            lambda: number(rng) - sub(),
            lambda: sub() * other(),
            lambda: t.c["count"] * sub(),
            lambda: -sub(),
            lambda: exact() % divisor(),
            lambda: exact() // divisor(),
            lambda: func.round(exact(), rng.randint(-1, 3), type_=sa.Numeric()),
            lambda: func.round(exact() / divisor(), 2, type_=sa.Numeric()),
            lambda: cast(exact(), sa.Numeric(30, rng.randint(0, 4))),
            lambda: func.abs(sub(), type_=sa.Numeric()),
            lambda: func.least(sub(), other(), type_=sa.Numeric()),
            lambda: func.floor(exact(), type_=sa.Numeric()),
            lambda: func.coalesce(sub(), number(rng)),
            lambda: sa.case((t.c.shop > 1, sub()), else_=other()),
            *[quotient] * divides,
        ]
    )()


def condition(rng, left, right):
    if rng.random() < 0.15:
        listed = [number(rng) for _ in range(rng.randrange(8))]
        return left.in_(listed) if rng.random() < 0.7 else left.not_in(listed)
    if rng.random() < 0.15:
        return left.between(number(rng), right)
    return rng.choice(COMPARISONS)(*rng.sample([left, right], 2))


def in_select(rng, notes):
    return [sa.select(expression(rng, 3, notes)).select_from(t).order_by(t.c.id)]


def in_where(rng, notes):
    right = (
        number(rng, 3, rng.choice([2, 3]))
        if rng.random() < 0.6
        else expression(rng, 1, notes, False)
    )
    return [
        sa.select(t.c.id)
        .where(condition(rng, expression(rng, rng.randrange(3), notes, False), right))
        .order_by(t.c.id)
    ]


def in_update(rng, notes):
    name, chosen = rng.choice([*COMMON, "serial", "count"]), expression(rng, 2, notes)
    if name not in ("plain", "wide"):
        notes.clear()
    elif name == "plain" and notes:
        notes.add("ten places")
    source = sa.select(chosen).where(t.c.id == target.c.id).correlate(target).scalar_subquery()
    update = (
        target.update().values({name: source})
        if rng.random() < 0.3
        else t.update().values({name: chosen})
    )
    return [update, sa.select(update.table.c[name]).order_by(update.table.c.id)]


def in_having(rng, notes):
    total = rng.choice([func.sum, func.sum, func.max])(expression(rng, 1, notes, False))
    shown = rng.choice(
        [
            total,
            func.avg(t.c.net),
            func.sum(t.c.net.distinct()),
            func.sum(t.c.net).filter(t.c.tax > 0),
        ]
    )
    notes.update(["quotient"] * (getattr(shown, "name", "") == "avg"))
    return [
        sa.select(t.c.shop, shown)
        .group_by(t.c.shop)
        .having(condition(rng, total, number(rng)))
        .order_by(t.c.shop)
    ]


def in_window(rng, notes):
    total = func.sum(expression(rng, 1, notes, False)).over(
        order_by=t.c.id,
        partition_by=rng.choice([None, t.c.shop]),
        rows=rng.choice([None, (-2, 0), (-1, 1)]),
    )
    if rng.random() < 0.5:
        return [sa.select(total).order_by(t.c.id)]
    inner = sa.select(t.c.id, total.label("total")).subquery()
    return [
        sa.select(inner.c.id).where(condition(rng, inner.c.total, number(rng))).order_by(inner.c.id)
    ]


def in_insert(rng, notes):
    name = rng.choice([*COMMON, "serial"])
    given = number(rng, rng.choice([4, 4, 8, 12, 15, 18, 22]), rng.choice([0, 2, 3, 5, 9]))
    insert = rng.choice(
        [
            lambda: (target.insert(), {"id": 99, name: given}),
            lambda: target.insert().values({"id": 99, name: given}),
            lambda: target.insert().values([{"id": 99, name: given}, {"id": 100, name: 1}]),
            lambda: (
                target.insert().values({name: sa.bindparam("given")}),
                [{"id": 99, "given": given}, {"id": 100, "given": 1}],
            ),
            lambda: target.insert().from_select(
                ["id", name], sa.select(sa.literal(99), sa.literal(given) + 0)
            ),
        ]
    )()
    same = sa.select(target.c[name]).where(target.c.id == 99).scalar_subquery()
    return [
        insert,
        sa.select(
            target.c[name],
            sa.select(func.count())
            .where(target.c.id == 99, same == sa.cast(given, COLUMNS[name][0]))
            .correlate(None)
            .scalar_subquery(),
        ).where(target.c.id == 99),
    ]


def in_check(rng, notes):
    net, tax = abs(number(rng, 5)), abs(number(rng))
    total, paid = (net + tax + rng.choice([0, 0, 0, 0, Decimal("0.01")]) for _ in range(2))
    again = invoice.update().values(
        net=invoice.c.net + Decimal("0.10"), total=invoice.c.net + Decimal("0.10") + invoice.c.tax
    )
    return [
        invoice.insert().values(id=1, net=net, tax=tax, total=total, paid=paid),
        again,
        sa.select(invoice),
    ]


def answer(connection, statements):
    """The last statement's rows, or the error."""
    savepoint = connection.begin_nested()
    try:
        for each in statements:
            result = (
                connection.execute(*each) if isinstance(each, tuple) else connection.execute(each)
            )
        return [tuple(row) for row in result]
    except sa.exc.DBAPIError as error:
        return error
    finally:
        savepoint.rollback()


def judge(wanted, got, notes):
    if isinstance(wanted, Exception):
        return "same" if type(got) is type(wanted) else "wrong"
    if isinstance(got, Exception):
        is_long = isinstance(got, sa.exc.DataError) and "more digits" in str(got)
        return "refused" if is_long else "wrong"
    if len(got) != len(wanted):
        return "wrong"
    rows = zip(wanted, got, strict=True)
    pairs = [(a, b) for row in rows for a, b in zip(*row, strict=True) if a != b]
    if any(None in pair for pair in pairs):
        return "wrong"
    error = max((abs(a - b) / max(abs(a), 1) for a, b in pairs), default=0)
    if error <= (Decimal("1e-14") if "quotient" in notes else 0):
        return "same"
    return (
        "last digits"
        if error <= Decimal("1e-10" if "ten places" in notes else "1e-15")
        else "wrong"
    )


def ledger(connection, seed, by_orm):
    """300 payments, each refused if the balance is short. A fifth spends all that is left."""
    rng, story, balances = random.Random(seed), [], [Decimal(0)] * 3
    with orm.Session(connection) as session:
        session.execute(account.insert(), [{"id": n, "balance": 0} for n in range(3)])
        for _ in range(300):
            n = rng.randrange(3)
            amount = balances[n] if rng.random() < 0.2 else number(rng, 5) - Decimal("0.50")
            balances[n] -= amount if balances[n] >= amount else 0
            covered = (Account.id == n) & (Account.balance >= amount)
            if not by_orm:
                story.append(
                    session.execute(
                        account.update().where(covered).values(balance=account.c.balance - amount)
                    ).rowcount
                )
                continue
            found = session.scalar(sa.select(Account).where(covered))
            story.append(int(found is not None))
            if found is not None:
                found.balance = Account.balance - amount
                session.flush()
        story += session.scalars(sa.select(account.c.balance).order_by(account.c.id))
    connection.execute(account.delete())
    return story


def make_inexact(connection, rows):
    """Leave the rows as floats do: drifted, or never rounded to their scale."""
    rng = random.Random(1)
    for row in rows:
        for name in ("net", "tax", "rate", "fine"):
            if row[name] is not None:
                drifted = float(row[name]) + 1000.1 - 1000.1
                unrounded = row[name] + Decimal(rng.randint(-4, 4)).scaleb(-COLUMNS[name][2] - 1)
                stored = rng.choice([drifted, float(unrounded)])
                connection.exec_driver_sql(
                    f"UPDATE sample SET {name} = ? WHERE id = ?", (stored, row["id"])
                )


@pytest.fixture
def scheme():
    return "dqlite"


@pytest.fixture(params=["exact", "inexact"])
def both(request, postgres, connection):
    """PostgreSQL and a member, with the same rows."""
    rng = random.Random(0)
    rows = [
        {
            "id": n,
            "shop": n % 8,
            **{name: None if rng.random() < 0.05 else value(rng, name) for name in COLUMNS},
        }
        for n in range(24)
    ]
    for each in (postgres, connection):
        metadata.create_all(each)
        each.execute(t.insert(), rows)
        each.execute(target.insert(), [{"id": row["id"]} for row in rows])
    if request.param == "inexact":
        make_inexact(connection, rows)
    with localcontext() as context:
        context.prec = 200
        yield postgres, connection


@pytest.mark.timeout(max(120, EXAMPLES))
def test_statements_give_the_answers_of_postgresql(both):
    outcomes = Counter()
    for make in (in_select, in_where, in_update, in_having, in_window, in_insert, in_check):
        for seed in range(EXAMPLES):
            notes = set()
            statements = make(random.Random(seed), notes)
            wanted, got = (answer(each, statements) for each in both)
            outcome = judge(wanted, got, notes)
            assert outcome != "wrong", (make.__name__, seed, str(statements[0]), wanted, got)
            outcomes[outcome] += 1
    print(dict(outcomes))
    assert outcomes["same"] >= 0.98 * outcomes.total()


@pytest.mark.parametrize("both", ["exact"], indirect=True)
@pytest.mark.parametrize("by_orm", [False, True])
def test_ledger_is_that_of_postgresql(both, by_orm):
    theirs, ours = (ledger(each, by_orm, by_orm) for each in both)
    assert ours == theirs
