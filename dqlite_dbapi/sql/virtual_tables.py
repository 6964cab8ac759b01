"""Parses the definitions of virtual tables, and identifies their shadow tables."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Sequence
from itertools import groupby
from typing import Any, NamedTuple

from dqlite_dbapi.sql.tokenizer import fold, quoted, single_tokens

#: Modules of virtual tables without rows of their own.
_LIKE_VIEWS = ("dbstat", "fts3tokenize", "fts4aux", "fts5vocab")
#: What known modules add to the name of a table, for its shadow tables. `PRAGMA table_list` lists
#: those only where the module is loaded, and only if it declares them all, as sqlite-vec does not.
_SHADOWS = {
    **dict.fromkeys(_LIKE_VIEWS, "(?!)"),
    **dict.fromkeys(("fts3", "fts4"), "content|docsize|segdir|segments|stat"),
    "fts5": "config|content|data|docsize|idx",
    **dict.fromkeys(("rtree", "rtree_i32", "geopoly"), "node|parent|rowid"),
    "vec0": r"auxiliary|chunks|info|rowids|(?:metadatachunks|metadatatext|vector_chunks)\d+",
}
#: Modules whose list above is complete; later versions of others may make more tables.
_BUILT_IN = frozenset(_SHADOWS) - {"vec0"}


class VirtualTable(NamedTuple):
    """A virtual table. `columns` are quoted; `module` and the `options` are folded."""

    name: str
    module: str
    columns: tuple[str, ...]
    options: dict[str, str]
    #: For the folded name of each column that has one, the word that follows it.
    types: dict[str, str]

    @classmethod
    def of(cls, name: str, sql: str) -> VirtualTable:
        """Read a definition."""
        tokens = single_tokens(sql)
        using = next((at for at, each in enumerate(tokens) if each.upper == "USING"), len(tokens))
        module = "".join(each.name for each in tokens[using + 1 : using + 2])

        columns = []
        options = {}
        types: dict[str, str] = {}
        inner = (each for each in tokens if each.depth)
        for is_comma, group in groupby(inner, lambda each: each.text == "," and each.depth == 1):
            first, *rest = group
            if rest and rest[0].text == "=":
                options[first.name] = "".join(each.name for each in rest[1:])
            elif not is_comma:
                columns.append(first.text if first.kind == "quoted" else quoted(first.name))
                types.update((first.name, each.name) for each in rest[:1])
        return cls(name, module, tuple(columns), options, types)

    @property
    def is_like_view(self) -> bool:
        """Whether it only shows what other tables contain."""
        return self.module in _LIKE_VIEWS

    @property
    def has_own_rows(self) -> bool:
        """Whether it is known to show only what was written to it."""
        return self.module in _SHADOWS and not (self.is_like_view or self.options.get("content"))

    @property
    def is_full_text(self) -> bool:
        """Whether it is a full-text index."""
        return self.module.startswith("fts")

    @property
    def is_contentless(self) -> bool:
        """Whether it is a full-text index that does not keep the text."""
        return self.is_full_text and self.options.get("content") == ""

    def inserted(self, column: str) -> str:
        """Return SQL that inserts the value `{}`; sqlite-vec takes a bare BLOB for floats."""
        kind = self.types.get(fold(column), "") if self.module == "vec0" else ""
        return {"int8": "vec_int8({})", "i8": "vec_int8({})", "bit": "vec_bit({})"}.get(kind, "{}")

    def owns(self, table: str) -> bool | None:
        """Whether a table is one of its shadow tables; None if only its module knows."""
        prefix = f"{fold(self.name)}_"
        name = fold(table)
        if not name.startswith(prefix):
            return False

        ending = name.removeprefix(prefix)
        if ending == "content" and self.is_full_text and "content" in self.options:
            return False  # the index makes none, so it is the program's
        if re.fullmatch(_SHADOWS.get(self.module, "(?!)"), ending):
            return True
        return False if self.module in _BUILT_IN else None

    @property
    def text(self) -> str | None:
        """A SELECT of the rowid and the columns that needs no FTS5; None for other modules."""
        if self.module != "fts5":
            return None

        table = self.options.get("content")
        if table is None:
            table = f"{self.name}_content"
            names = ["id", *(f"c{number}" for number in range(len(self.columns)))]
        else:
            names = [quoted(self.options.get("content_rowid", "rowid")), *self.columns]

        # With the table's name, since SQLite takes an unknown name in quotes for a text.
        listed = ", ".join(f"text.{each}" for each in names)
        return f"SELECT {listed} FROM main.{quoted(table)} AS text ORDER BY 1"  # noqa: S608


class TableKinds(NamedTuple):
    """The tables of a schema that are not ordinary ones, by their folded names.

    `shadows` hold the data of the `virtual` ones. `possible_shadows` are named like that, but may
    be the program's: an extension need not declare its shadow tables.
    """

    virtual: dict[str, VirtualTable]
    shadows: frozenset[str]
    possible_shadows: frozenset[str]

    @classmethod
    def of(
        cls,
        tables: Iterable[tuple[str, str]],
        table_list: Callable[[], Iterable[Sequence[Any]]] = tuple,
    ) -> TableKinds:
        """Sort the names and definitions of all tables.

        `table_list` returns the rows of that PRAGMA; it is called only if a table is virtual.
        """
        by_name = {fold(name): (name, sql) for name, sql in tables}
        virtual = {
            key: VirtualTable.of(*each) for key, each in by_name.items() if is_virtual(each[1])
        }
        listed = table_list() if virtual else ()
        named = {fold(name) for _, name, kind, *_ in listed if kind == "shadow"}

        shadows = set()
        possible = set()
        for name in by_name.keys() - virtual.keys():
            answers = [table.owns(name) for table in virtual.values()]
            if True in answers or (None in answers and name in named):
                shadows.add(name)
            elif None in answers:
                possible.add(name)
        return cls(virtual, frozenset(shadows), frozenset(possible))


def is_virtual(sql: str) -> bool:
    """Whether a stored definition is that of a virtual table."""
    return sql[:20].upper() == "CREATE VIRTUAL TABLE"
