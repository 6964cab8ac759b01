"""Probes for upserts, and for each method of a statement."""

from __future__ import annotations

import inspect
from functools import partial

import sqlalchemy as sa
from sqlalchemy import func, select
from sqlalchemy.dialects import postgresql as pg

from tests.support.constructs.samples import (
    A,
    named,
    partial_index,
    t,
    u,
    unnamed,
    wide,
)


def upsert(method, **arguments):
    """Four rows: one new, and one that conflicts with each unique key. Each runs by itself."""
    rows = {
        "new": (7, "n", "n", 5, "n"),
        "k": (7, "a", "n", 5, "n"),
        "mail": (7, "n", "x", 5, "n"),
        "code": (7, "n", "n", 5, "q"),
        "id": (1, "n", "n", 5, "n"),
    }

    def build(row):
        insert = pg.insert(t).values(dict(zip(t.c.keys(), row, strict=False)))
        given = {
            name: each(insert) if inspect.isfunction(each) else each
            for name, each in arguments.items()
        }
        return changed(getattr(insert, method)(**given))

    return {label: partial(build, row) for label, row in rows.items()}


def changed(statement):
    """Return a write, and the queries that show its effect."""
    return [statement, select(t).order_by(t.c.id), select(u).order_by(u.c.id)]


def upserts():
    """Yield the probes for each target of ON CONFLICT."""
    targets = {
        "constraint": {
            "name": "by_k",
            "default name": "t_mail_key",
            "object": named,
            "unnamed object": unnamed,
            "primary key": t.primary_key,
            "index": partial_index,
        },
        "index_elements": {"name": ["k"], "column": [t.c.mail]},
    }
    for method in ("on_conflict_do_nothing", "on_conflict_do_update"):
        sets = (
            {"set_": lambda insert: {"n": insert.excluded.n + t.c.n}} if "update" in method else {}
        )
        variants = {
            f"{argument} {label}": {argument: value, **sets}
            for argument, given in targets.items()
            for label, value in given.items()
        }
        variants["index_where partial"] = {
            "index_elements": ["code"],
            "index_where": t.c.n > sa.literal_column("1"),
            **sets,
        }
        if sets:
            variants["where false"] = {"index_elements": ["k"], "where": t.c.n > 1, **sets}
            variants["where excluded"] = {
                "index_elements": ["k"],
                "where": lambda insert: insert.excluded.n > t.c.n,
                **sets,
            }
            variants["set_ all"] = {"index_elements": ["k"], "set_": lambda insert: insert.excluded}
            variants["set_ columns"] = {
                "index_elements": ["k"],
                "set_": {t.c.n: select(func.max(u.c.m)).scalar_subquery()},
            }
        else:
            variants["index_elements none"] = {}
        for label, arguments in variants.items():
            for row, build in upsert(method, **arguments).items():
                yield f"{method}.{label.split()[0]}", f"{method} {label} {row}", build


s, m, n = select(t.c.n), select(u.c.m), t.c.n
by_id, both = select(t.c.id).order_by(t.c.id), select(t.c.id, u.c.m)


def order(query):
    """Sort a query by all its columns."""
    return query.order_by(*query.selected_columns)


def last(query):
    """Sort a query by all its columns, with NULLs last."""
    return query.order_by(*(each.nulls_last() for each in query.selected_columns))


def of(source):
    """Select all rows of a source, in order."""
    return order(select(source))


union = sa.union_all(s, m)
items = func.json_each(sa.literal_column("""'{"a": 1}'"""))
series = func.generate_series(1, 3)
new, up, rm = pg.insert(t).values(id=7, k="n"), t.update().values(n=8), u.delete()
picked = select(t.c.id).where(n == 2).cte()
#: For each method of a statement or a call, and each function of the two packages: its uses.
USES = {
    "add_columns column": [lambda: by_id.add_columns(n)],
    "add_cte": [
        lambda: by_id.add_cte(picked),
        lambda: changed(by_id.add_cte(up.cte())),
        lambda: changed(up.where(t.c.id.in_(select(picked))).add_cte(picked)),
        lambda: changed(rm.add_cte(picked)),
        lambda: changed(new.add_cte(picked)),
    ],
    "alias subquery": [lambda: of(s.alias()), lambda: of(union.subquery())],
    "as_scalar scalar_subquery label": [
        lambda: select(m.where(u.c.id == 1).label("x")),
        lambda: select(m.where(u.c.id == 9).scalar_subquery()),
    ],
    "correlate correlate_except": [
        lambda: by_id.add_columns(
            select(func.count())
            .select_from(u)
            .where(u.c.t_id == t.c.id)
            .correlate(t)
            .scalar_subquery()
        )
    ],
    "cte": [
        lambda: of(s.cte()),
        lambda: of(
            (c := select(sa.literal(1).label("i")).cte(recursive=True)).union_all(
                select(c.c.i + 1).where(c.c.i < 3)
            )
        ),
        lambda: of(s.cte().prefix_with("MATERIALIZED")),
        lambda: of(s.cte(nesting=True)),
        lambda: changed(select(rm.returning(u.c.id).cte())),
    ],
    "distinct": [
        lambda: order(s.distinct()),
        lambda: select(n, t.c.id).distinct(n).order_by(n, t.c.id),
    ],
    "ext distinct_on": [lambda: select(n, t.c.id).ext(pg.distinct_on(n)).order_by(n, t.c.id)],
    **{
        name: [
            lambda name=name: order(getattr(sa, name)(s, select(t.c.id))),
            lambda name=name: order(getattr(sa, name)(m, sa.union(s, m.where(u.c.id == 2)))),
        ]
        for name in [
            "union",
            "union_all",
            "intersect",
            "intersect_all",
            "except_",
            "except_all",
        ]
    },
    "exists": [
        lambda: by_id.where(m.where(u.c.t_id == t.c.id).exists()),
        lambda: select(union.exists()),
    ],
    "fetch": [
        lambda: by_id.fetch(1).offset(1),
        lambda: order(s).offset(1).fetch(1, with_ties=True),
    ],
    "filter where filter_by": [
        lambda: by_id.filter_by(n=2),
        lambda: changed(up.where(u.c.t_id == t.c.id, u.c.m == 10)),
        lambda: changed(rm.where(u.c.t_id == t.c.id, n == 2)),
        lambda: select(func.sum(n).filter(t.c.id > 1)),
    ],
    "group_by having": [
        lambda: order(select(n, func.count()).group_by(n).having(func.count() > 1)),
        lambda: order(select(t.c.id, t.c.k).group_by(t.c.id)),
        lambda: order(select(func.count()).select_from(t).group_by(sa.tuple_(n, t.c.k))),
    ],
    "into": [lambda: [s.into("copied"), sa.text("SELECT n FROM copied ORDER BY n")]],
    "join join_from select_from": [
        lambda: order(both.join_from(t, u)),
        lambda: last(both.join_from(t, u, full=True)),
    ],
    "outerjoin outerjoin_from": [lambda: last(both.outerjoin_from(t, u))],
    "lateral": [
        lambda: order(select(t.c.id, x := m.where(u.c.t_id == t.c.id).lateral()).join(x, sa.true()))
    ],
    "limit offset slice": [
        lambda: by_id.offset(1),
        lambda: by_id.slice(1, 2),
        lambda: by_id.limit(0),
        lambda: by_id.limit(sa.null()),
        lambda: by_id.limit(sa.bindparam("x", None, sa.Integer)),
        lambda: by_id.limit("2"),
        lambda: order(union).limit(2),
    ],
    "order_by asc desc nulls_first nulls_last nullsfirst nullslast": [
        lambda: select(u.c.id).order_by(sa.nulls_first(sa.desc(u.c.t_id)), u.c.id)
    ],
    "params bindparam": [lambda: by_id.where(n == sa.bindparam("x")).params(x=2)],
    "prefix_with suffix_with": [
        lambda: order(s.prefix_with("DISTINCT", dialect="postgresql")),
        lambda: by_id.suffix_with("LIMIT 1", dialect="postgresql"),
        lambda: order(s.prefix_with("DISTINCT")),
    ],
    "with_hint with_statement_hint": [
        lambda: by_id.with_hint(t, "ONLY", "postgresql"),
        lambda: by_id.with_statement_hint("/* a */"),
        lambda: changed(up.with_hint("ONLY", dialect_name="postgresql")),
    ],
    "reduce_columns set_label_style with_only_columns select": [
        lambda: order(
            select(t.c.id, u.c.t_id)
            .where(t.c.id == u.c.t_id)
            .reduce_columns(False)
            .set_label_style(sa.LABEL_STYLE_TABLENAME_PLUS_COL)
        ),
        lambda: func.abs(-1).select(),
    ],
    "with_for_update": [
        lambda options=options: changed(by_id.with_for_update(**options))
        for options in (
            {},
            {"read": True},
            {"nowait": True},
            {"skip_locked": True},
            {"of": t, "key_share": True},
        )
    ],
    "insert values inline return_defaults": [
        lambda: changed(new.inline()),
        lambda: changed(new.return_defaults()),
        lambda: changed(t.insert().values([{"id": 7}, {"id": 8}])),
        lambda: changed(t.insert().values(id=7, n=sa.text("DEFAULT"))),
        lambda: of(sa.values(sa.column("i", sa.Integer), name="v").data([(1,), (2,)])),
    ],
    "from_select": [lambda: changed(t.insert().from_select(["id", "n"], select(t.c.id + 10, n)))],
    "returning": [
        lambda: changed(new.returning(t)),
        lambda: changed(up.where(t.c.id == 1).returning(n + 1)),
        lambda: changed(up.where(u.c.t_id == t.c.id, u.c.m == 10).returning(u.c.m)),
        lambda: changed(rm.where(u.c.id == 1).returning(u)),
        lambda: changed(
            up.where(t.c.id == 1).returning(select(func.sum(t.alias().c.n)).scalar_subquery())
        ),
    ],
    "update ordered_values from_dml_column": [
        lambda: changed(t.update().ordered_values((n, n + 1), (t.c.seen, n))),
        lambda: changed(t.update().values(n=5, seen=sa.from_dml_column(n))),
        lambda: changed(t.alias("x").update().values(n=4)),
        lambda: changed(
            t.update().values(
                {sa.tuple_(n, t.c.seen): select(u.c.m, u.c.id).where(u.c.id == 1).scalar_subquery()}
            )
        ),
        lambda: changed(
            t.update().values(
                n=select(func.sum((x := t.alias()).c.n)).where(x.c.id <= t.c.id).scalar_subquery()
            )
        ),
    ],
    "update delete": [
        lambda: changed(
            t.update()
            .where(select(func.count()).where((_x := t.alias()).c.n == n).scalar_subquery() > 1)
            .values(n=t.c.id + 10)
        ),
        lambda: changed(
            u.delete().where(
                select(func.count()).where((_x := u.alias()).c.m == u.c.m).scalar_subquery() > 1
            )
        ),
        lambda: changed(
            t.insert().values(
                [{"id": at, "n": select(func.max(n) + 1).scalar_subquery()} for at in (7, 8)]
            )
        ),
        lambda: changed(t.update().values(id=t.c.id + 10).where(t.c.id == 3)),
    ],
    "delete using": [
        lambda: changed(rm.where(u.c.id > 2)),
        lambda: changed(rm.using(t).where(u.c.t_id == t.c.id)),
    ],
    "with_dialect_options": [lambda: changed(rm.with_dialect_options(mysql_limit=1))],
    "aggregate_order_by aggregate_strings": [
        lambda: select(func.aggregate_strings(t.c.k, ",").aggregate_order_by(t.c.k.desc())),
        lambda: select(
            func.string_agg(t.c.k, pg.aggregate_order_by(sa.literal_column("','"), t.c.k.desc()))
        ),
        lambda: select(func.string_agg(t.c.k.distinct(), ",")),
    ],
    "over funcfilter": [
        lambda frame=frame: by_id.add_columns(
            func.sum(n).over(order_by=n if "rows" not in frame else t.c.id, **frame)
        )
        for frame in ({}, {"rows": (-1, 0)}, {"range_": (0, 1)}, {"groups": (None, 0)})
    ],
    "within_group mode percentile_cont percentile_disc": [
        lambda: select(func.mode().within_group(n)),
        lambda: select(func.percentile_cont(0.5).within_group(n)),
        lambda: select(func.rank(2).within_group(n)),
    ],
    "table_valued column_valued scalar_table_valued": [
        lambda: select(items.table_valued("key").c.key),
        lambda: select(items.scalar_table_valued("key")),
        lambda: select(series.column_valued()),
        lambda: select(series.table_valued("value", with_ordinality="at").render_derived()),
        lambda: select(t.table_valued()),
        lambda: select(
            func.jsonb_each(A["JSONB"]).table_valued("key", "value", joins_implicitly=True)
        ).where(wide.c.id == 1),
    ],
    "tablesample": [lambda: of(sa.tablesample(t, 100))],
    "cube rollup grouping_sets": [
        lambda name=name: last(select(n, func.count()).group_by(getattr(func, name)(n)))
        for name in ("cube", "rollup", "grouping_sets")
    ],
    "next_value": [
        lambda: [sa.schema.CreateSequence(q := sa.Sequence("q")), select(q.next_value())]
    ],
    "all_ any_ All Any all any some": [
        lambda: by_id.where(n < sa.all_(m.scalar_subquery())),
        lambda: by_id.where(n == sa.any_([1, 5])),
        lambda: by_id.where(n == func.any([1, 5])),
        lambda: by_id.where(pg.Any(2, pg.array([n]))),
    ],
    "array array_agg": [
        lambda: by_id.add_columns(pg.array([n, 1])),
        lambda: select(pg.array_agg(n)),
        lambda: by_id.where(n.in_(select(func.unnest(pg.array([1]))))),
    ],
    "hstore": [lambda: select(pg.hstore("a", "b"))],
    "to_tsvector to_tsquery plainto_tsquery phraseto_tsquery websearch_to_tsquery ts_headline": [
        lambda: by_id.where(func.to_tsvector(t.c.k).bool_op("@@")(func.plainto_tsquery("b"))),
        lambda: select(func.ts_headline("a b", func.to_tsquery("b"))),
    ],
    "and_ or_ not_ true false null between bitwise_not": [
        lambda: by_id.add_columns(
            sa.or_(sa.not_(sa.and_(n > 1, sa.true())), sa.false(), sa.null()),
            sa.between(n, 2, 3),
            sa.bitwise_not(n),
        )
    ],
    "case": [lambda: by_id.add_columns(sa.case({1: "x"}, value=n), sa.case((n > 1, 1.5), else_=2))],
    "collate": [lambda: select(t.c.k).order_by(sa.collate(t.c.k, "C"))],
    "column table text literal literal_column type_coerce lambda_stmt": [
        lambda: of(sa.table("t", sa.column("n"))),
        lambda: sa.lambda_stmt(
            lambda: select(sa.type_coerce(sa.literal_column("1"), sa.Boolean), sa.literal(1.5))
        ),
    ],
    "tstring": [lambda: sa.tstring(t"SELECT {1} + {2}")],
    "tuple_": [
        lambda: by_id.where(sa.tuple_(n, t.c.k).in_([(2, "b")])),
        lambda: by_id.where(sa.tuple_(n, t.c.id) > (2, 2)),
        lambda: select(func.count(sa.tuple_(n, t.c.k).distinct())),
    ],
    "CreateEnumType DropEnumType": [
        lambda: [pg.CreateEnumType(e := pg.ENUM("a", name="e")), pg.DropEnumType(e)]
    ],
    "CreateDomainType DropDomainType": [
        lambda: [pg.CreateDomainType(d := pg.DOMAIN("d", sa.Integer)), pg.DropDomainType(d)]
    ],
    "ExcludeConstraint": [
        lambda: [
            sa.schema.CreateTable(
                sa.Table(
                    "x",
                    sa.MetaData(),
                    sa.Column("i", sa.Integer),
                    pg.ExcludeConstraint(("i", "="), using="btree"),
                )
            )
        ]
    ],
}


def statements():
    """Yield the probes of `USES`."""
    for names, builders in USES.items():
        for at, build in enumerate(builders):
            yield names, f"{'/'.join(names.split()[:2])} #{at}", build
