"""Builds a probe for all that SQLAlchemy lets a program write.

Nobody chooses the expressions. The names come from SQLAlchemy's classes, and the signs and shared
functions from the catalogs of both databases. Each is tried with each type and operand.
"""

from __future__ import annotations

import inspect
import re
from functools import partial

import sqlalchemy as sa
from sqlalchemy import func, select
from sqlalchemy.dialects import postgresql as pg
from sqlalchemy.sql import functions

from tests.support.constructs.samples import (
    ARGUMENTS,
    FAMILIES,
    OPERANDS,
    SAMPLES,
    VALUES,
    A,
    B,
    wide,
)
from tests.support.constructs.statements import statements, upserts

#: The names that are no construct of their own.
NO_SQL = {
    "apply_syntax_extension_point",
    "argument_for",
    "compare",
    "compile",
    "corresponding_column",
    "execution_options",
    "from_statement",
    "get_children",
    "get_dialect_option",
    "get_execution_options",
    "get_final_froms",
    "get_label_style",
    "is_derived_from",
    "options",
    "memoized_attribute",
    "memoized_instancemethod",
    "replace_selectable",
    "self_group",
    "shares_lineage",
    "within_group_type",
    "operate",
    "reverse_operate",
    "timetuple",
    "expr",
    "type",
    "__clause_element__",
    "__class_getitem__",
    "__sa_operate__",
    "__contains__",
    "MatchType",
    "NullType",
    "TupleType",
    "TypeDecorator",
    "TypeEngine",
    "UserDefinedType",
    "Variant",
    "NamedType",
    "AbstractMultiRange",
    "AbstractRange",
    "AbstractSingleRange",
    "ModuleType",
    "dialect",
    "psycopg_async",
    "Insert",
    "Range",
    "MultiRange",
    "BitString",
    "_regconfig_fn",
    "ansifunction",
    "orderedsetagg",
    "returntypefromargs",
    "returntypefromoptionalargs",
    "NotNullable",
    "Nullable",
    "create_engine",
    "create_mock_engine",
    "create_pool_from_url",
    "engine_from_config",
    "inspect",
    "make_url",
    "result_tuple",
    "outparam",
    "insert_sentinel",
    "with_cols",
    "as_comparison",
}
#: PostgreSQL itself takes these in no form.
NOT_POSTGRESQL = {
    "__lshift__",
    "__rlshift__",
    "__rshift__",
    "__rrshift__",
    "__matmul__",
    "__rmatmul__",
    "sysdate",
    "try_cast",
    "unique_params",
    "BINARY",
    "BLOB",
    "CLOB",
    "DATETIME",
    "DOUBLE",
    "NVARCHAR",
    "VARBINARY",
}


def is_type(thing):
    """Whether something is the class of a column type."""
    return isinstance(thing, type) and issubclass(thing, sa.types.TypeEngine)


def all_types():
    """Each public type by its name, with `pg.` before those that are PostgreSQL's own."""
    found = {
        name: each for name, each in vars(sa.types).items() if is_type(each) and name[0] != "_"
    }
    own = {
        f"pg.{name}": each
        for name, each in vars(pg).items()
        if is_type(each) and found.get(name) is not each
    }
    return {
        name: each for name, each in (found | own).items() if name.removeprefix("pg.") not in NO_SQL
    }


def methods_of(class_):
    """The public methods, properties and operators of a class."""

    def is_operator(name):
        return (
            name[:2] == "__"
            and inspect.isfunction(getattr(class_, name, None))
            and name not in ("__init__", "__hash__", "__init_subclass__", "__reduce__")
        )

    return sorted(
        name for name in dir(class_) if (name[0] != "_" or is_operator(name)) and name not in NO_SQL
    )


def registered():
    """Return the names of the SQL functions that SQLAlchemy has classes for."""
    return sorted(set(functions._registry["_default"]) - NO_SQL)


def each_row(expression):
    """Select an expression for each row."""
    return select(expression.label("x")).select_from(wide).order_by(wide.c.id)


def ids(condition):
    """Select the rows that meet a condition."""
    return select(wide.c.id).where(condition).order_by(wide.c.id)


def operands(family, *, across=False):
    """Yield second operands, with their labels; `across` adds the columns of other families."""
    yield from {"column": B[family], "own": FAMILIES[family][1][0], **OPERANDS}.items()
    if across:
        yield from (
            (f"column {other}", B[other])
            for other in FAMILIES
            if other != family and "variant" not in other
        )


ACROSS = {
    "__add__",
    "__sub__",
    "__mul__",
    "__truediv__",
    "__floordiv__",
    "__mod__",
    "__eq__",
    "__lt__",
    "concat",
}
FIELDS = (
    "century day decade dow doy epoch hour isodow isoyear julian microseconds millennium"
    " milliseconds minute month quarter second timezone week year"
)
SORTS = re.compile("asc|desc|nulls_?(first|last)")


def method_probes(family, name):
    """Yield the labels and builders for one method of a comparator, from its signature alone."""
    column = A[family]
    member = inspect.getattr_static(type(column.comparator), name)
    if isinstance(member, property):
        for label, key in {
            "key": "a",
            "flag": "bb",
            "object": "d",
            "index": 1,
            "path": ("d", "a", 0),
        }.items():
            yield label, lambda key=key: each_row(getattr(column[key], name))
        return
    needs = [
        each.name
        for each in inspect.signature(member).parameters.values()
        if each.default is each.empty and each.kind is each.POSITIONAL_OR_KEYWORD
    ][1:]
    if name.startswith("as_"):
        for label, key in {
            "key": "a",
            "flag": "bb",
            "text": "c",
            "object": "d",
            "missing": "z",
        }.items():
            for row in (1, 2):
                yield (
                    f"{label} {row}",
                    lambda key=key, row=row: each_row(
                        getattr(column[key], name)(*[10, 2][: len(needs)])
                    ).where(wide.c.id == row),
                )
    elif SORTS.fullmatch(name):
        yield "", lambda: select(wide.c.id).order_by(getattr(column, name)(), wide.c.id)
        yield (
            "not null",
            lambda: (
                select(wide.c.id)
                .where(column.is_not(None))
                .order_by(getattr(column, name)(), wide.c.id)
            ),
        )
    else:
        yield from operator_probes(family, name, needs)


def operator_probes(family, name, needs):
    """Yield the probes of a method whose arguments have the names in `needs`."""
    column, values = A[family], FAMILIES[family][1]

    def call(*given, **named):
        return each_row(getattr(column.comparator, name)(*given, **named))

    if name == "distinct":
        yield "", lambda: select(func.count(column.distinct()))
    elif name in ("any_", "all_"):
        yield "", lambda: each_row(getattr(column, name)() == "ab")
    elif name == "collate":
        yield (
            "",
            lambda: (
                select(wide.c.id)
                .where(column.is_not(None))
                .order_by(column.collate("C"), wide.c.id)
            ),
        )
    elif name in ("in_", "not_in", "notin_"):
        yield "list", partial(call, values[:2])
        yield "empty", partial(call, [])
        yield "query", partial(call, select(B[family]).correlate(None))
    elif not needs:
        yield "", call
    elif needs == ["cleft", "cright"]:
        for symmetric in (False, True):
            yield f"symmetric={symmetric}", partial(call, values[1], values[0], symmetric=symmetric)
    elif needs == ["pattern", "replacement"]:
        yield "", partial(call, "a", "x")
        yield "flags", partial(call, "A", "x", flags="gi")
    elif len(needs) == 1 and needs != ["opstring"]:
        extra = (
            {"None": None, "True": True}
            if name.startswith("is")
            else {"slice": slice(1, 2), "1": 1}
            if name == "__getitem__"
            else {}
        )
        if name.startswith("path_"):
            extra = {"jsonpath": sa.cast("$.a == 1", pg.JSONPATH)}
        for label, operand in (*operands(family, across=name in ACROSS), *extra.items()):
            yield label, partial(call, operand)
        if name in ("has_all", "has_any", "slice", "delete_path"):
            yield "array", lambda: call(pg.array(["a"])).where(wide.c.id == 1)


def function_probes(name, is_window):
    """Yield the calls of one function, with their labels."""
    make = getattr(func, name)

    def call(*given):
        return select(
            (make(*given).over(order_by=wide.c.id) if is_window else make(*given)).label("x")
        ).select_from(wide)

    yield "", call
    for family in FAMILIES:
        if "variant" not in family or family.startswith("HSTORE"):
            yield family, partial(call, A[family])
            yield f"{family} column", partial(call, A[family], B[family])
    for family in ("Integer", "Numeric", "String", "Bytes", "JSONB"):
        for label, more in {
            "2": (2,),
            "-2": (-2,),
            "'a'": ("a",),
            "2 3": (2, 3),
            "0 2": (0, 2),
            "'a' 'x'": ("a", "x"),
        }.items():
            yield f"{family} {label}", partial(call, A[family], *more)
    yield "'%s' String", partial(call, "%s!", A["String"])
    yield "',' String String", partial(call, ",", A["String"], B["String"])
    for family, row in (
        ("JSON", 1),
        ("JSON", 3),
        ("JSONB", 1),
        ("JSONB", 3),
    ):  # an object, and an array
        yield f"{family} row {row}", lambda f=family, r=row: call(A[f]).where(wide.c.id == r)
        yield (
            f"{family} row {row} path",
            lambda f=family, r=row: call(
                A[f], sa.literal_column("'{0}'"), sa.literal_column("'5'")
            ).where(wide.c.id == r),
        )
    yield "JSONB item", lambda: call(A["JSONB"]["d"]["a"])


def written(family, statement):
    """Return a write, and the query that shows its effect."""
    return [statement, select(wide.c.id, A[family]).order_by(wide.c.id)]


def value_probes(family, value):
    """Yield the searches for a value, and its writes."""
    column = A[family]
    yield "==", lambda: ids(column == value)
    yield "<", lambda: ids(column < value)
    yield "in", lambda: ids(column.in_([value]))
    yield (
        "key",
        lambda: [(ids(column == sa.bindparam("key", type_=column.type)), {"key": value})],
    )  # as in session.get()
    yield "insert", lambda: written(family, wide.insert().values({"id": 9, column.name: value}))


def typed_table(name, class_):
    """Return a table with a column of one type, the steps that fill it, and its values."""
    plain = name.removeprefix("pg.")
    named = {"name": "letters"} if plain.lower() == "enum" else {}
    sample = SAMPLES[plain]
    values = FAMILIES[sample][1] if isinstance(sample, str) else sample
    table = sa.Table(
        "typed",
        sa.MetaData(),
        sa.Column("id", sa.Integer),
        sa.Column("a", class_(*ARGUMENTS.get(plain, ()), **named)),
    )
    filled = [
        table.create,
        (table.insert(), [{"id": at, "a": each} for at, each in enumerate(values)]),
    ]
    return table, filled, values


def column_probes(signs):
    """Yield the probes for each method of each kind of column."""
    for family, column in A.items():
        for name in methods_of(type(column.comparator)):
            for label, build in method_probes(family, name):
                yield name, f"{name} {family} {label}".strip(), build
        for sign in signs:
            for label, operand in operands(family):
                if label in ("column", "own", "2", "'a'", "timedelta"):
                    yield (
                        "op bool_op",
                        f"op {sign} {family} {label}",
                        lambda c=column, s=sign, o=operand: each_row(
                            c.op(
                                s,
                                is_comparison=s in ["<", "<=", "<>", "=", ">", ">="],
                                return_type=sa.Text if "->>" in s else None,
                            )(o)
                        ),
                    )
        for other, (type_, _) in FAMILIES.items():
            if "variant" not in other:
                yield (
                    "cast",
                    f"cast {family} to {other}",
                    lambda c=column, to=type_: each_row(c.cast(to)).where(wide.c.id == 1),
                )
        for label, value in VALUES.items():
            if family == "JSONBitem":
                continue
            if family.startswith("ARRAY") != isinstance(
                value, list | tuple
            ) and not family.startswith("JSON"):
                continue  # SQLAlchemy would make a list of a text's letters
            for use, build in value_probes(family, value):
                yield "bindparam", f"value {family} {use} {label}", build


def probes(signs=(), shared=(), windows=()):
    """Yield the names that each probe covers, its label, and what builds its statements."""
    yield from column_probes(signs)
    for field in FIELDS.split():
        for family in ("Date", "DateTime", "Aware", "Time", "Interval"):
            yield (
                "extract",
                f"extract {field} {family}",
                lambda f=field, c=A[family]: each_row(sa.extract(f, c)),
            )
    for name in sorted({*registered(), *shared} - {"all", "cast", "extract", "next_value"}):
        for label, build in function_probes(name, name in windows):
            yield name, f"func {name} {label}".strip(), build
    for name, class_ in all_types().items():
        if name.removeprefix("pg.") in SAMPLES:

            def build(use, name=name, class_=class_):
                table, filled, values = typed_table(name, class_)
                return [
                    *filled,
                    {
                        "read": select(table).order_by("id"),
                        "sort": select(table.c.id).order_by(table.c.a, "id"),
                        "find": select(table.c.id)
                        .where(table.c.a == sa.bindparam("v", values[0], table.c.a.type))
                        .order_by("id"),
                    }[use],
                ]

            for use in ("read", "sort", "find"):
                yield name.removeprefix("pg."), f"type {name} {use}", partial(build, use)
    yield from upserts()
    yield from statements()


def inventory():
    """All names by which a program can build SQL, each with its owner."""
    names = {(owner.removeprefix("pg."), "a type") for owner in all_types()}
    names |= {(name, "a function") for name in registered()}
    comparators = {type(column.comparator) for column in A.values()}
    for owner, class_ in all_types().items():
        if isinstance(
            class_.comparator_factory, type
        ):  # that of a type without a family is refused with its type
            is_tried = class_.comparator_factory in comparators or not owner.startswith("pg.")
            names |= {(name, owner) for name in methods_of(class_.comparator_factory) if is_tried}
    for class_ in (
        sa.Select,
        sa.CompoundSelect,
        pg.Insert,
        sa.Update,
        sa.Delete,
        functions.Function,
    ):
        names |= {
            (name, class_.__name__)
            for name in methods_of(class_)
            if name[0] != "_" and inspect.isfunction(getattr(class_, name))
        }
    for name in ("on_conflict_do_nothing", "on_conflict_do_update"):
        names.discard((name, "Insert"))
        names |= {
            (f"{name}.{each}", "Insert")
            for each in list(inspect.signature(getattr(pg.Insert, name)).parameters)[1:]
        }
    names |= {
        (name, "sqlalchemy")
        for name, each in vars(sa).items()
        if inspect.isfunction(each) and name[0] != "_"
    }
    names |= {
        (name, "postgresql")
        for name, each in vars(pg).items()
        if name[0] != "_" and not inspect.ismodule(each) and not is_type(each)
    }
    return {(name, owner) for name, owner in names if name not in NO_SQL | NOT_POSTGRESQL}


def uncovered(covered=None):
    """The names that no probe has. A new release of SQLAlchemy adds to these."""
    if covered is None:
        covered = {name for names, _, _ in probes(signs=["+"]) for name in names.split()}
    owners = dict(sorted(inventory(), reverse=True))
    return sorted(f"{name} of {owner}" for name, owner in owners.items() if name not in covered)
