"""Applies the operations of a batch to the definition of a table. No statement is sent here."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any, cast

import sqlalchemy as sa
from alembic.util import CommandError
from sqlalchemy.engine import Dialect
from sqlalchemy.types import TypeEngine, to_instance

from dqlite_dbapi.sql import quoted
from dqlite_dbapi.sql.ddl import Clause, Column, Definition, Index, columns_of
from dqlite_dbapi.sql.identifiers import fold, items, normalized, parentheses, unquoted, with_names

from ...common import internals
from ...common.key_names import postgresql_names
from ...compiler.constructs import uuids
from ...compiler.schema.ignored_options import check_default, check_sequence
from ..common.compile_definitions import (
    compile_added_column,
    compile_column,
    compile_constraint,
    compile_index,
    default_of,
    reflected_type,
    stub_column,
)
from ..common.constraint_names import default_names, store_name
from ..common.log import log
from ..common.strict_mode import follows_sqlite, refuse
from ..conversion.convert import Conversions
from . import known_keywords, replaced_constraints, utc_marks
from .column_resolution import Columns, Operation, Slot

if TYPE_CHECKING:
    from alembic.operations.batch import BatchOperationsImpl

_CONSTRAINTS = ("PRIMARY", "UNIQUE", "CHECK", "FOREIGN")


class Change:
    """The result of a batch: `table` is the new definition, with the final names.

    `options` has the arguments of `batch_alter_table`, if Alembic would rebuild the table.
    `conventional` has a second name for some named constraints: see `apply_convention`.
    `conversions` gets the changes of type.

    Raises `ValueError` for an unknown constraint, as Alembic does, and `CommandError` if a column
    is dropped that another part of the table needs.
    """

    def __init__(
        self,
        dialect: Dialect,
        table: Definition,
        indexes: Sequence[Index],
        operations: Sequence[Operation],
        options: BatchOperationsImpl | None,
        conventional: Mapping[str, str],
        conversions: Conversions,
    ) -> None:
        self._dialect = dialect
        self._options = options
        #: Whether Alembic would reflect the table, and so lose each CHECK without a name.
        self._loses_checks = options is not None and options.copy_from is None
        #: Whether indexes and CHECKs are dropped with their column, as `copy_from` does on SQLite.
        self._follows_copy = follows_sqlite(dialect) and bool(options) and not self._loses_checks
        self._operations = operations
        self.columns = Columns(table.name, [column.name for column in table.columns], operations)
        self._indexes = {fold(index.name): index for index in indexes}

        #: Each with whether it may be missing, or may exist already.
        self.dropped_indexes: list[tuple[str, bool]] = []
        self.new_indexes: list[tuple[Index, bool]] = []
        self.conversions = conversions
        self.new_columns: dict[Column, sa.Column[Any]] = {}
        self.added: list[Clause] = []
        self._new_key: list[Column] = []
        self._order: list[tuple[Column, Column]] = []

        # A column that is to be dropped gives up its name at once, since another one may take it.
        readded = {fold(s.key) for s in self.columns.final if s.is_new and s.name == s.key}
        self._names = {
            slot: f"{slot.key} (dropped {number})" if slot.is_dropped else slot.name
            for number, slot in enumerate(self.columns.slots)
        }
        old = [slot for slot in self.columns.slots if not slot.is_new]
        self._replaced = {
            fold(self._names[slot]): slot.key
            for slot in old
            if slot.is_dropped and fold(slot.key) in readded
        }
        self.table = table.renamed({fold(slot.key): self._names[slot] for slot in old})
        self._columns = dict(zip(old, self.table.columns, strict=True))

        pairs = list(zip(table.clauses(), (now for now, _ in self.table.clauses()), strict=True))
        self._aliases = {now: default_names(table, *before) for before, now in pairs}
        other_names = postgresql_names(table)
        self._other_names = {
            now: [name for name in (other_names.get(old), conventional.get(old.name or "")) if name]
            for (old, _), now in pairs
        }

        # Each operation has a method of its name, such as `_add_column`.
        for operation, slot in zip(operations, self.columns.targets, strict=True):
            if slot is not None:
                getattr(self, f"_{operation.method}")(slot, operation.args[1], operation.options)
            elif operation.column_name is None and operation.method not in known_keywords.COMMENTS:
                getattr(self, f"_{operation.method}")(operation.args[0], operation.options)
        self._finish()

    @property
    def renames(self) -> tuple[dict[str, str], dict[str, str]]:
        """The columns to rename before and after all else, each as folded old name and new name.

        A column that takes the name of a dropped one has a temporary name in between.
        """
        slots = [slot for slot in self.columns.slots if not slot.is_new]
        taken = {fold(slot.key) for slot in slots if slot.is_dropped}
        early = {}
        late = {}
        for number, slot in enumerate(slots):
            if not slot.is_dropped and slot.name != slot.key:
                early[fold(slot.key)] = slot.name
                if fold(slot.name) in taken:
                    early[fold(slot.key)] = f"_dqlite_new_{number}"
                    late[f"_dqlite_new_{number}"] = slot.name
        return early, late

    def target(self) -> Definition:
        """Return the new definition, with the names and sources between the two `renames`."""
        early, late = self.renames
        table = self.table.renamed({fold(final): name for name, final in late.items()})
        for column in table.columns:
            if column.source is not None:
                column.source = early.get(fold(column.source), column.source)
        return table

    # -- columns

    def _add_column(self, slot: Slot, item: sa.Column[Any], options: dict[str, Any]) -> None:
        # Alembic's rebuild compiles a column as part of CREATE TABLE.
        make = compile_column if self._options else compile_added_column
        column = make(self._dialect, item)
        self._columns[slot] = column
        self.new_columns[column] = item
        if self._names[slot] != column.name:
            column.head = quoted(self._names[slot])
        names = self.columns.outdated_names
        table = self.table.name
        column.clauses = [clause.renamed(names, table) for clause in column.clauses]
        self._insert_column(column, options.get("insert_before"), options.get("insert_after"))

        if item.primary_key and options.get("inline_primary_key"):
            column.put("PRIMARY", [Clause("PRIMARY KEY")])
        elif item.primary_key and not slot.is_dropped:
            self._new_key.append(column)

        # Alembic sends no operation for a key that it expects in the column's definition.
        keys = [key.constraint for key in item.foreign_keys]
        if options.get("inline_references") and len(keys) == 1:
            self._add_constraint(cast("sa.Constraint", keys[0]), {})

    def _insert_column(self, column: Column, before: str | None, after: str | None) -> None:
        columns = self.table.columns
        at = len(columns)
        if after is not None:
            self._order.append((self._require_column(after), column))
            at = columns.index(self._require_column(after)) + 1
            while at < len(columns) and columns[at].source is None:
                at += 1
        if before is not None:
            self._order.append((column, self._require_column(before)))
            at = columns.index(self._require_column(before))
        columns.insert(at, column)

    def _require_column(self, name: str) -> Column:
        slot = self.columns.find(name)
        dropped = (column for each, column in self._columns.items() if each.key == name)
        column = self._columns.get(slot) if slot else next(dropped, None)
        if column is None:
            raise CommandError(f"cannot order the columns of {self.table.name}: it has no {name}")
        return column

    def reorder(self, orders: Sequence[Sequence[str]]) -> None:
        """Order the columns as Alembic's `partial_reordering` does."""
        pairs = list(self._order)
        for order in orders:
            listed = [self._require_column(name) for name in order]
            pairs += [(listed[n - 1], listed[n]) for n in range(1, len(listed))]
        columns = self.table.columns
        self.table.columns = internals.sort_topologically(pairs, columns)

    def _drop_column(self, slot: Slot, item: object, options: dict[str, Any]) -> None:
        """Wait for the end of the batch: a later operation may drop a constraint of the column."""

    def _alter_column(self, slot: Slot, name: str, options: dict[str, Any]) -> None:
        column = self._columns[slot]
        if options.get("type_") is not None:
            self._set_type(column, to_instance(options["type_"]), options)
        elif options.get("dqlite_using") is not None:
            self.conversions.add(column, None, column.type, options)

        nullable = options.get("nullable")
        if nullable:
            column.put("NOT NULL", [])
        elif nullable is not None and not column.find("NOT NULL"):
            column.put("NOT NULL", [Clause("NOT NULL")])

        default = options.get("server_default", False)
        if isinstance(default, sa.Computed):
            copy = sa.Computed(default.sqltext, default.persisted)
            column.put("AS", stub_column(self._dialect, sa.Integer, copy).find("AS"))
        elif isinstance(default, sa.Identity):
            is_key = column is self.table.rowid_column
            stub = sa.Column(column.name, sa.Integer, default)
            check_sequence(self._dialect, stub, is_automatic=is_key)
            column.put("DEFAULT", [])
        elif default is not False:
            self._set_default(column, default, options)

    def _set_default(self, column: Column, default: object, options: dict[str, Any]) -> None:
        value = default.arg if isinstance(default, sa.DefaultClause) else default
        kinds = options.get("type_"), options.get("existing_type")
        clauses = default_of(self._dialect, value, column, kinds)
        # `existing_type` is no fact: an Enum there may lack the labels that were added since.
        kind = to_instance(kinds[0] or reflected_type(self._dialect, column.type))
        is_decimal = column.type.upper().startswith(("NUMERIC", "DECIMAL"))
        if isinstance(kind, sa.NUMERIC) and not is_decimal:  # reflection's answer to unknown names
            kind = sa.types.NullType()
        for clause in clauses:
            check_default(self._dialect, column.name, kind, clause.text.split(maxsplit=1)[-1])
        column.put("DEFAULT", clauses)

    def _set_type(self, column: Column, kind: TypeEngine[Any], options: dict[str, Any]) -> None:
        # The dialect declares an automatic key as INTEGER, whatever its size. For SQLAlchemy, a
        # key that refers to another table is automatic only on request.
        keys = [replaced_constraints.used_by(*pair) for pair in self.table.clauses("FOREIGN")]
        is_automatic = column is self.table.rowid_column and (
            options.get("autoincrement") is True
            or (
                options.get("autoincrement") is not False
                and not any(fold(column.name) in key for key in keys)
            )
        )

        new = stub_column(self._dialect, kind, primary_key=is_automatic)
        had_collation = getattr(options.get("existing_type"), "collation", None)
        if new.find("COLLATE") or had_collation or uuids.has_collation(column):
            column.put("COLLATE", new.find("COLLATE"))
        is_changed = normalized(new.type) != normalized(column.type)
        self._drop_checks_of_type(column, kind, options.get("existing_type"), is_changed)
        utc_marks.retype(self._dialect, self.table, column, new, options.get("dqlite_using"))
        self.conversions.add(column, kind, new.type, options)
        if is_changed:
            column.type = new.type

    def _drop_checks_of_type(
        self,
        column: Column,
        kind: TypeEngine[Any],
        existing: TypeEngine[Any] | type[TypeEngine[Any]] | None,
        is_changed: bool,
    ) -> None:
        """Drop `CHECK (column IN (...))` without a name, as a Boolean or an Enum has made it."""
        copy = self._options.copy_from if self._options else None
        declared = [] if copy is None else [c.type for c in copy.columns if c.name == column.source]
        is_enum = any(
            isinstance(each, sa.Enum) for each in (kind, to_instance(existing), *declared)
        )
        was_boolean = isinstance(reflected_type(self._dialect, column.type), sa.Boolean)

        for check, length in replaced_constraints.in_list_checks(self.table, column):
            # All that a database knows of an Enum: its column is as long as its longest value.
            was_enum = copy is None and normalized(column.type) == normalized(f"VARCHAR({length})")
            if check not in self.added and (is_enum or was_enum or (is_changed and was_boolean)):
                self.table.exchange(check)
                if not getattr(kind, "create_constraint", False):
                    log.warning("%s is dropped with the column's former type", check.text)

    # -- constraints

    def _add_constraint(self, item: sa.Constraint, options: dict[str, Any]) -> None:
        clause = compile_constraint(self._dialect, item)
        if clause is not None and not self._is_of_skipped_column(item):
            self.add(clause, uses_old_names=internals.is_type_bound(item))

    def _is_of_skipped_column(self, item: sa.Constraint | sa.Index) -> bool:
        """Whether a constraint or index comes with a column that `if_not_exists` has left out."""
        return any(
            operation.method == "add_column"
            and slot is None
            and operation.args[1].table is item.table
            for operation, slot in zip(self._operations, self.columns.targets, strict=True)
        )

    def add(self, clause: Clause, *, uses_old_names: bool = False) -> Clause:
        """Add a constraint of the table. It replaces an older one of its name.

        Lists of columns use the names from before the batch. A CHECK uses the final ones, unless
        `uses_old_names`.
        """
        is_text = clause.kind == "CHECK" and not uses_old_names
        names = self.columns.outdated_names if is_text else self.columns.final_names
        clause = clause.renamed(names, self.table.name)
        self.table.add(clause, beside=self.added)
        self.added.append(clause)
        return clause

    def _drop_constraint(self, item: sa.Constraint, options: dict[str, Any]) -> None:
        if internals.is_type_bound(item):  # of a column's former type; the table may not have it
            self._drop_matching_check(compile_constraint(self._dialect, item))
            return
        if not item.name:
            raise ValueError("Constraint must have a name")

        # A stored name comes first, then a default name, then PostgreSQL's or a convention's.
        name = fold(cast("str", item.name))
        clauses = [clause for clause, _ in self.table.clauses()]
        hits = [clause for clause in clauses if fold(clause.name or "") == name]
        for names in (self._aliases, self._other_names):
            hits = hits or [c for c in clauses if name in map(fold, names.get(c, ()))]
        if not hits and not options.get("if_exists"):
            raise ValueError(f"No such constraint: '{item.name}'; {self._choices(clauses)}")

        drops = [each.args[0].name for each in self._operations if each.method == "drop_constraint"]
        if len({clause.meaning for clause in hits if clause.name is None}) > drops.count(item.name):
            raise ValueError(f"'{item.name}' may mean several constraints; {self._choices(hits)}")
        if drops.count(item.name) > 1:  # each of these operations drops one
            hits = hits[:1]
        for clause in hits:
            self.table.exchange(clause)

    def _choices(self, clauses: Sequence[Clause]) -> str:
        names: list[str] = []
        for clause in clauses:
            known = self._aliases.get(clause) or [clause.name or ""]
            names += [name for name in known if name]
        return f"those of {self.table.name} are called: {', '.join(dict.fromkeys(names)) or 'none'}"

    def _drop_matching_check(self, model: Clause | None) -> None:
        if model is None:
            return
        model = model.renamed(self.columns.final_names, self.table.name)
        for clause, _ in list(self.table.clauses("CHECK")):
            has_same_name = model.name is not None and fold(clause.name or "") == fold(model.name)
            if has_same_name or (clause.name is None and clause.meaning == model.meaning):
                self.table.exchange(clause)

    def remember_default_names(self) -> None:
        """Let later revisions drop the keys by their present default names, also after a rename."""
        for clause, _ in list(self.table.clauses("FOREIGN", "UNIQUE")):
            for name in self._aliases.get(clause, [])[:1]:
                store_name(self.table, clause, name)

    # -- indexes

    def _create_index(self, item: sa.Index, options: dict[str, Any]) -> None:
        if not self._is_of_skipped_column(item):
            self.add_index(compile_index(self._dialect, item), bool(options.get("if_not_exists")))

    def add_index(self, index: Index, may_exist: bool) -> None:
        """Create an index. A list of plain columns uses the names from before the batch."""
        if not index.has_expression:
            index = Index(index.name, with_names(index.sql, index.listed, self.columns.final_names))
        self.new_indexes.append((index.renamed(self.columns.outdated_names), may_exist))

    def _drop_index(self, item: sa.Index, options: dict[str, Any]) -> None:
        name = str(item.name)
        others = [pair for pair in self.new_indexes if fold(pair[0].name) != fold(name)]
        # Alembic's rebuild drops the old index, even if the new one is created first.
        drops_old = self._options and fold(name) in self._indexes
        if len(others) < len(self.new_indexes) and not drops_old:
            self.new_indexes = others
        else:
            self._indexes.pop(fold(name), None)
            self.dropped_indexes.append((name, bool(options.get("if_exists"))))

    # -- objects that depend on a dropped column

    def _finish(self) -> None:
        slots = [slot for slot in self._columns if slot.is_dropped]
        dropped = {fold(self._names[slot]): slot.key for slot in slots}
        for name, key in self._replaced.items():
            self._inherit_constraints(self.table.column(name), self.table.column(key))
        self.table.columns = [c for c in self.table.columns if fold(c.name) not in dropped]
        if not self.table.columns:
            raise CommandError(f"cannot drop all columns of {self.table.name}; drop the table")

        for clause, column in list(self.table.clauses(*_CONSTRAINTS, "AS")):
            used = {fold(name) for name in columns_of(clause, column)}
            if clause.kind == "FOREIGN" and fold(clause.parent[0]) == fold(self.table.name):
                used |= {fold(unquoted(token)) for token in clause.parent[1]}
            if used & dropped.keys():
                self._adapt_clause(clause, column, used, dropped)

        keys = {fold(slot.key): slot.key for slot in slots if not slot.is_new}
        for key in self._replaced.values():
            del keys[fold(key)]
        for index in self._indexes.values():
            used = {fold(unquoted(token)) for token in index.references}
            if used & keys.keys():
                may_drop = index.has_expression or self._follows_copy
                self._on_drop(f"index {index.name}", used, keys, may_drop)
                self.dropped_indexes.append((index.name, False))

        if self._new_key and not self.table.primary_key:
            listed = ", ".join(column.head for column in self._new_key)
            self.table.constraints.append(Clause(f"PRIMARY KEY ({listed})", "\n\t"))
        self._remove_replaced()

    @staticmethod
    def _inherit_constraints(old: Column | None, new: Column | None) -> None:
        """Copy a dropped column's inline constraints to the column that replaces it."""
        if old is not None and new is not None:
            new.clauses += [c for c in old.clauses if c.kind in ("UNIQUE", "FOREIGN", "CHECK")]

    def _remove_replaced(self) -> None:
        """Remove replaced constraints. This runs last, since an operation may still drop them."""
        for clause in [clause for clause in self.added if clause in self.table.constraints]:
            replaced_constraints.remove_keys(self.table, clause, self.added)
            if clause.kind == "CHECK" and self._loses_checks:
                is_same = replaced_constraints.used_by(clause).__eq__
                replaced_constraints.remove_checks(self.table, is_same, self.added, clause.text)
                replaced_constraints.remove_widened(self.table, clause, self.added)

    def _adapt_clause(
        self, clause: Clause, column: Column | None, used: set[str], drops: dict[str, str]
    ) -> None:
        """Change or remove a clause that uses a dropped column."""
        is_lost = self._loses_checks and clause.kind == "CHECK" and clause.name is None
        if clause.kind == "PRIMARY":
            self.table.exchange(clause, *_key_without(clause, drops))
        elif used & drops.keys() <= self._replaced.keys() and not is_lost:  # inherited
            self.table.exchange(clause, clause.renamed(self._replaced, self.table.name))
        elif clause.kind == "AS" and column is not None:
            raise CommandError(
                f"cannot drop {self.table.name}.{drops[min(used & drops.keys())]}: computed column"
                f" {column.name} uses it. Drop that first"
            )
        else:
            if clause.kind == "CHECK":
                label = f"CHECK constraint {clause.name}" if clause.name else "a CHECK constraint"
                self._on_drop(label, used, drops, clause.name is None or self._follows_copy)
            self.table.exchange(clause)

    def _on_drop(self, name: str, used: set[str], dropped: dict[str, str], may_drop: bool) -> None:
        """Refuse or log the drop of an index or CHECK that also covers remaining columns."""
        if used <= dropped.keys():
            return
        column = f"{self.table.name}.{dropped[min(used & dropped.keys())]}"
        if not may_drop:
            refuse(self._dialect, f"cannot drop {column}: {name} uses it", "Drop that first")
        log.warning("%s is dropped with %s", name, column)


def _key_without(key: Clause, dropped: dict[str, str]) -> list[Clause]:
    """Return the primary key without some columns, or nothing if none is left."""
    listed = items(next(parentheses(key.body)))
    kept = [
        key.text[item[0].start : item[-1].end]
        for item, name in zip(listed, key.references, strict=True)
        if fold(unquoted(name)) not in dropped
    ]
    text = key.text[: listed[0][0].start] + ", ".join(kept) + key.text[listed[-1][-1].end :]
    return [replace(key, text=text)] if kept else []
