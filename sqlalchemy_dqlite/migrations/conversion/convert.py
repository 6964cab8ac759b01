"""Converts the values of columns whose type changes, and refuses lossy conversions."""

# ruff: noqa: S608 - names are quoted
from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, NamedTuple

import sqlalchemy as sa
from alembic.util import CommandError
from sqlalchemy.engine import Dialect
from sqlalchemy.types import TypeEngine, to_instance

from dqlite_dbapi.sql import quoted, single_tokens
from dqlite_dbapi.sql.ddl import ROWID_NAMES, Column, Definition
from dqlite_dbapi.sql.identifiers import (
    fold,
    is_double_quoted,
    literal,
    normalized,
    replaced,
    unquoted,
)

from ..common.catalog import Catalog
from ..common.compile_definitions import reflected_type
from ..common.log import log
from ..common.strict_mode import follows_sqlite, is_strict, refuse
from . import sql
from .ambiguous_uuids import refuse_ambiguous_uuids
from .defaults import convert_default, convert_jsonb_default
from .rules import ColumnType, Kind, by_affinity, decoded, lossless_copy, lossy_cast, rule
from .unreadable_values import NewType, default_checks, of_default, of_values

_HINT = "Correct such values first, or give alter_column() an SQL expression as dqlite_using"
_UTC_HINT = "For times with an offset, add timezone=utc to the URL, which converts them"
_TYPE = (
    r'(?:\w+ \. )?(?:\w+|"[^"]+")(?: varying| precision)?(?: \([\d, ]+\))?(?: with\w* time zone)?'
)
#: A `postgresql_using` that only casts the column `?`, with a space between its tokens.
_CAST = re.compile(rf"(?:cast |\( )*(?:\S+ \. )?\?(?: \)| (?:::|as) {_TYPE}| at time zone 'utc')*")
#: The kinds of which PostgreSQL's `to_json()` makes the same document as our conversion.
_LIKE_JSON = (Kind.BOOLEAN, Kind.INTEGER, Kind.NUMBER, Kind.JSON)


class _Step(NamedTuple):
    """One change of a column's type; `rule` is an expression of `conversion.sql`."""

    before: ColumnType | None
    after: ColumnType
    rule: str
    using: str | None = None
    postgresql_using: str | None = None
    #: Whether `using` may give binary JSONB, which has to become text first.
    decodes_using: bool = False


class Conversions:
    """The changes of type in one batch. `stored` is the table as the database has it, if known."""

    def __init__(
        self, dialect: Dialect, catalog: Catalog, table: str, stored: Definition | None
    ) -> None:
        self._dialect = dialect
        self._catalog = catalog
        self._table = table
        self._stored = stored
        self._steps: dict[Column, list[_Step]] = {}
        #: For new columns: they apply to the default with which the existing rows are filled.
        self._default_steps: dict[Column, list[_Step]] = {}
        self._types: dict[Column, NewType] = {}

    def add(
        self, column: Column, kind: TypeEngine[Any] | None, declared: str, options: dict[str, Any]
    ) -> None:
        """Note that `column` is about to get the type `declared`, by `alter_column`'s `options`."""
        dialect = self._dialect
        using = options.get("dqlite_using")
        has_values = column.source is not None and not column.find("AS")
        if using is not None and (not has_values or column in self._steps):
            raise CommandError(
                f"dqlite_using cannot convert {column.name}: the column is computed, or this batch"
                " has added or converted it. Use a batch of its own"
            )

        former = options.get("existing_type")
        before = self._type_of_values(column, former)
        existing = ColumnType.of(dialect, declared, to_instance(former))
        if kind is None:
            after = existing if existing.writes_jsonb else self._declared(declared)
        else:
            after = ColumnType.of(dialect, declared, kind)
            self._types[column] = NewType(kind, after, before.kind)
        casts = using is None and not follows_sqlite(dialect)
        if casts and has_values and before.kind is not Kind.UUID:
            self._check_uuids(column, before, existing, after)
        convert_default(dialect, column, before, after, kind or after.impl, casts=casts)
        # PostgreSQL's JSONB is declared like SQLite's, but cannot read the binary form.
        leaves_jsonb = before.may_have_jsonb and not (after.writes_jsonb or kind is None)
        if leaves_jsonb:
            convert_jsonb_default(column)
        is_same = normalized(declared) == normalized(before.declared)
        if leaves_jsonb and (existing.writes_jsonb or existing.kind is not Kind.JSON):
            is_same = False
        if after.writes_jsonb and before.kind is Kind.JSON and self._must_stay_text(column):
            is_same = True

        pg_using = options.get("postgresql_using")
        to_utc = column.is_utc or getattr(dialect, "timezone", None) == "utc"
        if using is not None:
            result_rule = rule(None, after, to_utc=to_utc)
            takes_bytes = after.writes_jsonb or after.kind in (Kind.BINARY, Kind.OTHER)
            decodes = before.may_have_jsonb and not takes_bytes
            expression = _expression(dialect, using)
            step = _Step(None, after, result_rule or "v", using=expression, decodes_using=decodes)
        elif casts and before.kind is Kind.UUID and after.has_room_for_hyphens:
            step = _Step(before, after, sql.HYPHENATED_UUID)
        elif is_same and after.kind is not Kind.UUID:
            step = _Step(before, after, "v")
        else:
            step = _Step(before, after, rule(before, after, to_utc=to_utc) or "v")
        if (
            using is None
            and pg_using is not None
            and not _is_cast(str(pg_using), column, before, after)
        ):
            step = _Step(before, after, step.rule, postgresql_using=str(pg_using))

        if step.rule != "v" or step.using or step.postgresql_using:
            if has_values:
                self._steps.setdefault(column, []).append(step)
            elif casts:
                self._default_steps.setdefault(column, []).append(step)

    def _check_uuids(
        self, column: Column, before: ColumnType, existing: ColumnType, after: ColumnType
    ) -> None:
        """Refuse a `CHAR(32)` that may be a `Uuid`. An `existing_type` that is a text decides."""
        is_stored = self._stored is None or self._stored.column(column.source or "")
        if is_stored and column not in self._steps:
            old = before.declared
            if existing.kind is Kind.TEXT:
                impl = existing.impl
                old = f"CHAR({impl.length})" if isinstance(impl, sa.CHAR) else "TEXT"
            refuse_ambiguous_uuids(self._dialect, self._catalog, self._table, column, old, after)

    def _type_of_values(
        self, column: Column, existing_type: TypeEngine[Any] | type[TypeEngine[Any]] | None
    ) -> ColumnType:
        """The type that the values have now; `copy_from` may state the new one already."""
        stored = None
        if self._stored is not None and column.source is not None and column not in self._types:
            stored = self._stored.column(column.source)
        declared = (stored or column).type
        existing = ColumnType.of(self._dialect, declared, to_instance(existing_type))
        # The table does not tell a UUID from a text.
        return existing if existing.kind is Kind.UUID else self._declared(declared)

    def _declared(self, name: str) -> ColumnType:
        # The name JSONB may stand for PostgreSQL's type, which reads only text.
        type_ = sa.JSON() if name.upper() == "JSONB" else reflected_type(self._dialect, name)
        return ColumnType.of(self._dialect, name, type_)

    def _must_stay_text(self, column: Column) -> bool:
        """Whether the table checks `json_valid(column)`, which is false for binary JSONB."""
        if self._stored is None or column.source is None:
            return False
        clauses = [*column.find("CHECK"), *self._stored.constraints]
        call = rf"json_valid\s*\(\W*{re.escape(column.source)}\W*?\)"
        return any(re.search(call, clause.text, re.IGNORECASE) for clause in clauses)

    def converts(self, column: Column) -> bool:
        """Whether the values of a column have to be copied, even if its declaration stays."""
        return column in self._steps

    def values(
        self,
        catalog: Catalog,
        old: Definition,
        table: Definition,
        new: Mapping[Column, Column],
        renames: Mapping[str, str],
    ) -> dict[str, str]:
        """Return the SQL of the value for each converted column; it selects from the table `old`.

        `new` maps the columns that `add` got to those of the new `table`, and `renames` has the
        columns of `old` that have just got another name. Raises `CommandError` if a value does not
        survive. In an offline script, the SQL fails instead.
        """
        values = {}
        for added, column in new.items():
            source = old.column(column.source) if column.source is not None else None
            if source is None or column.find("AS"):
                continue

            value = f"+{quoted(old.name)}.{quoted(source.name)}"
            steps = self._steps.get(added) or self._implied(source, column)
            for step in steps:
                if step.using is not None:
                    value = _in_row(step.using, old, renames)
                if step.decodes_using:
                    value = sql.let(sql.JSON_OF_JSONB, v=value)
                check = _StepCheck(self._dialect, catalog, old.name, added.name, step, value)
                value = check.converted()
                if step is steps[-1] and column is table.rowid_column:
                    check.warn_of_new_keys()
            if steps:
                values[column.name] = value
        return values

    def fill_value(self, catalog: Catalog, old: Definition, column: Column, default: str) -> str:
        """Return the SQL that fills a new column, whose first type had this `default`."""
        if column not in self._default_steps:
            return default
        value = _in_row(default, old, {})  # a random default differs from row to row
        for step in self._default_steps[column]:
            check = _StepCheck(self._dialect, catalog, old.name, column.name, step, value)
            value = check.converted()
        return value

    def warn_of_unreadable(
        self, catalog: Catalog, table: Definition
    ) -> dict[Column, NewType | None]:
        """Log values and defaults that do not fit the new types, once `table` has been changed.

        Returns the new type of each column that has one, or None for it if everything fits.
        """
        changed = {}
        for column in table.columns:
            if new := self._types.get(column):
                name = catalog.qualified(table.name)
                found = [
                    *of_values(catalog.rows, name, column, new),
                    *of_default(catalog.rows, column, new),
                ]
                if catalog.connection is None:
                    self._guard_default(catalog, f"{table.name}.{column.name}", column, new)
                for problem in found:
                    log.warning("%s.%s %s", table.name, column.name, problem)
                changed[column] = new if found else None
        return changed

    def _guard_default(self, catalog: Catalog, label: str, column: Column, new: NewType) -> None:
        """Make a script fail if a default does not fit the new type."""
        if is_strict(self._dialect) and not follows_sqlite(self._dialect):
            for condition, problem in default_checks(column, new):
                message = literal(f"{label} {problem}, in the same batch")
                catalog.execute(f"SELECT json_extract('0', {message}) AS checked WHERE {condition}")

    def _implied(self, source: Column, column: Column) -> list[_Step]:
        """The step for a type that only an argument of the batch, such as `copy_from`, changes."""
        before, after = self._declared(source.type), self._declared(column.type)
        if before.may_have_jsonb and not after.may_have_jsonb:
            return [_Step(before, after, rule(before, after) or "v")]

        expression = by_affinity(source.type, column.type)
        after = ColumnType(column.type, sa.types.NullType(), Kind.OTHER)
        return [] if expression is None else [_Step(None, after, expression)]


class _StepCheck:
    """Validates one conversion step on all rows. `value` is the SQL of its input."""

    def __init__(
        self, dialect: Dialect, catalog: Catalog, table: str, column: str, step: _Step, value: str
    ) -> None:
        self._dialect = dialect
        self._catalog = catalog
        self._table = catalog.qualified(table)
        self._label = f"{table}.{column}"
        self._step = step
        self._value = decoded(value, step.before, step.after)
        self._kinds = step.before.kind if step.before else None, step.after.kind

    def converted(self) -> str:
        """Return the SQL of the new value, or raise `CommandError`."""
        step = self._step
        if step.postgresql_using is not None:
            self._refuse_postgresql_using()

        subject = "dqlite_using gives" if step.using else "it has"
        failure = f"cannot convert {self._label} to {step.after.declared}: {subject} the value "
        converted = step.rule
        invalid = self._first(f"v IS NOT NULL AND {step.rule} IS NULL")
        lost = invalid
        copied = lossless_copy(step.before, step.after) if follows_sqlite(self._dialect) else None
        if copied:
            converted = f"coalesce({converted}, {copied})"  # the revision may fix them next
            lost = invalid and self._first(f"v IS NOT NULL AND {converted} IS NULL")

        if sample := lost or self._invalid_utf8():
            hint = f"{_HINT}. {_UTC_HINT}" if step.rule == sql.DATETIME else _HINT
            refuse(self._dialect, f"{failure}{sample}, which would not survive", hint)
        elif invalid:
            message = "%s keeps values that do not fit %s, such as %s; update them"
            log.warning(message, self._label, step.after.declared, invalid)

        if follows_sqlite(self._dialect):
            self._warn_of_uuids()

        # Only a trigger can RAISE, but the error of a bad JSON path quotes that path.
        fail = f"json_extract('0', {literal(failure)} || quote(v))"
        fallback = fail if is_strict(self._dialect) else lossy_cast(step.after)
        return sql.let(
            f"CASE WHEN v IS NOT NULL THEN coalesce({converted}, {fallback}) END", v=self._value
        )

    def _select(self, condition: str, result: str) -> str:
        each = sql.let(f"CASE WHEN {condition} THEN {result} END", v=self._value)
        return f"SELECT v FROM (SELECT {each} AS v FROM {self._table}) WHERE v IS NOT NULL"

    def _first(self, condition: str) -> str | None:
        """Return the first value `v` that matches `condition`, formatted for a message."""
        for (sample,) in self._catalog.rows(f"{self._select(condition, sql.EXCERPT)} LIMIT 1"):
            return sql.excerpt(sample)
        return None

    def _invalid_utf8(self) -> str | None:
        """Show a BLOB that is to become text, but that Python could not read then."""
        connection = self._catalog.connection
        if connection is None or self._step.after.kind not in (Kind.TEXT, Kind.JSON):
            return None
        if self._kinds[0] in (Kind.UUID, self._step.after.kind):
            return None
        if self._step.rule == sql.JSONB:
            return None

        query = self._select("typeof(v) = 'blob' AND CAST(v AS TEXT) GLOB '*[^ -~]*'", "v")
        with connection.exec_driver_sql(query) as blobs:
            for (blob,) in blobs:
                try:
                    blob.decode()
                except UnicodeDecodeError:
                    return sql.excerpt(f"X'{blob[: sql.MAX_SHOWN].hex().upper()}'".encode())
        return None

    def _refuse_postgresql_using(self) -> None:
        """Raise unless the revision is for SQLite, or the table is empty as in an installation."""
        problem = f"postgresql_using={self._step.postgresql_using!r} has no effect on dqlite"
        hint = "Add dqlite_using, with the same conversion in SQLite's SQL"
        if follows_sqlite(self._dialect):
            if self._catalog.connection is None or self._first("1"):
                log.warning("%s: %s, as on SQLite", self._label, problem)
            return

        sample = self._first("v IS NOT NULL") or self._first("1")
        if sample is not None or self._catalog.connection is None:
            example = "" if sample is None else f", which has the value {sample}"
            refuse(self._dialect, f"cannot convert {self._label}{example}: {problem}", hint)
            return
        log.warning("%s: %s, so this fails if the table has rows. %s", self._label, problem, hint)

    def _warn_of_uuids(self) -> None:
        """Warn if UUIDs become text without hyphens, with an example."""
        has_room = self._kinds[0] is Kind.UUID and self._step.after.has_room_for_hyphens
        if has_room and (sample := self._first("length(v) = 32")) is not None:
            log.warning(
                "%s keeps UUIDs such as %s without hyphens. If the program looks them up"
                " with hyphens, add those with dqlite_using or an UPDATE",
                self._label,
                sample,
            )

    def warn_of_new_keys(self) -> None:
        """Log that SQLite makes up a key where an INTEGER PRIMARY KEY gets NULL."""
        if self._first("v IS NULL") is not None:
            log.warning("%s gets a new number in each row where it would be NULL", self._label)


def _is_cast(using: str, column: Column, before: ColumnType, after: ColumnType) -> bool:
    """Whether a `postgresql_using` only casts the column, which is what happens here anyway."""
    tokens = single_tokens(using.replace("::", " ; "))
    words = [fold(token.text).replace(";", "::") for token in tokens]
    names = fold(column.name), fold(column.source or "")
    for at, token in enumerate(tokens):
        if fold(unquoted(token)) in names and token.kind != "string":
            words[at] = "?"
            break

    text = " ".join(words)
    if after.kind not in (Kind.TEXT, Kind.BINARY, Kind.OTHER, before.kind):  # '' is refused
        text = text.replace("nullif ( ? , '' )", "?")
    if before.kind in _LIKE_JSON and after.kind is Kind.JSON:
        text = re.sub(r"\bto_jsonb? \( \? \)", "?", text)
    if (before.kind, after.kind) == (Kind.INTEGER, Kind.BOOLEAN):  # only 0 and 1 are converted
        text = re.sub(r"\? (?:(?:< ?>|! ?=|>) 0|= 1)(?= \)|$)", "?", text)
    return _CAST.fullmatch(text) is not None


def _expression(dialect: Dialect, using: object) -> str:
    """Return `dqlite_using` as one expression, in which a misspelled name is not taken for text."""
    if isinstance(using, sa.ClauseElement):
        using = str(using.compile(dialect=dialect, compile_kwargs={"literal_binds": True}))
    tokens = single_tokens(using) if isinstance(using, str) else []
    texts = [token.text for token in tokens]
    is_list = any(token.text == "," and token.depth == 0 for token in tokens)
    if (
        not isinstance(using, str)
        or not tokens
        or ";" in texts
        or is_list
        or texts.count("(") != texts.count(")")
    ):
        raise CommandError(
            f'dqlite_using must be one SQL expression, such as "price * 100", not {using!r}'
        )

    names = [
        (token.start, token.end, "`" + unquoted(token).replace("`", "``") + "`")
        for token in tokens
        if is_double_quoted(token)
    ]
    return replaced(using[: tokens[-1].end], names)


def _in_row(using: str, table: Definition, renames: Mapping[str, str]) -> str:
    """Return `using` for each row of the table; it may also call a column by its old name.

    The subquery makes SQLite evaluate it again for each row, and GROUP BY refuses aggregates.
    """
    rowids = () if "WITHOUT ROWID" in table.option_set else ROWID_NAMES
    names = {fold(name): name for name in (*rowids, *(column.name for column in table.columns))}
    name = quoted(table.name)
    row = ", ".join(
        f"{name}.{quoted(now)} AS {quoted(as_)}" for as_, now in {**names, **renames}.items()
    )
    return f"(SELECT ({using}) FROM (SELECT {row}) AS {name} GROUP BY 1)"
