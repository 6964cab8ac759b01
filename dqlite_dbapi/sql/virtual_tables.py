"""What the definition of a virtual table says about where its rows are stored."""

from __future__ import annotations

from itertools import groupby
from typing import NamedTuple

from dqlite_dbapi.sql.tokenizer import quoted, single_tokens

_FTS3 = ("content", "docsize", "segdir", "segments", "stat")
_RTREE = ("node", "parent", "rowid")
#: What SQLite's own modules add to the name of a table, for the tables that have its content.
_SHADOWS = {
    **dict.fromkeys(("fts3", "fts4"), _FTS3),
    "fts5": ("config", "content", "data", "docsize", "idx"),
    **dict.fromkeys(("rtree", "rtree_i32", "geopoly"), _RTREE),
}


class VirtualTable(NamedTuple):
    """A virtual table. `columns` are quoted; `module` and the `options` are in lower case."""

    name: str
    module: str
    columns: tuple[str, ...]
    options: dict[str, str]

    @classmethod
    def of(cls, name: str, sql: str) -> VirtualTable:
        """Read a definition."""
        tokens = single_tokens(sql)
        using = next((at for at, each in enumerate(tokens) if each.upper == "USING"), len(tokens))
        module = "".join(each.name for each in tokens[using + 1 : using + 2])
        columns, options = [], {}
        inner = (each for each in tokens if each.depth)
        for is_comma, group in groupby(inner, lambda each: each.text == "," and each.depth == 1):
            first, *rest = group
            if rest and rest[0].text == "=":
                options[first.name] = "".join(each.name for each in rest[1:])
            elif not is_comma:
                columns.append(first.text if first.kind == "quoted" else quoted(first.name))
        return cls(name, module, tuple(columns), options)

    @property
    def is_full_text(self) -> bool:
        """Whether it is a full-text index."""
        return self.module.startswith("fts")

    @property
    def is_contentless(self) -> bool:
        """Whether it is a full-text index that does not keep the text."""
        return self.is_full_text and self.options.get("content") == ""

    @property
    def shadows(self) -> list[str]:
        """The names that its own tables have, if the module is one of SQLite's."""
        return [f"{self.name}_{suffix}" for suffix in _SHADOWS.get(self.module, ())]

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
