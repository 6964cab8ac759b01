"""An extension of Griffe: the entry points' pages list the options that `help()` shows.

Griffe reads the source text, but `with_keywords` adds the options when a module is imported.
"""

from __future__ import annotations

import re

import griffe

_DRIVER = "dqlite_dbapi.options.keywords"
_MEMBERS = "dqlite_node.keyword_types"
#: Each entry point, and the `TypedDict` that has the types of its options.
_KEYWORDS = {
    "dqlite_dbapi.connection.connect": f"{_DRIVER}.ConnectKeywords",
    "dqlite_dbapi.cluster.Client": f"{_DRIVER}.ClientKeywords",
    "dqlite_dbapi.pool.ConnectionPool": "dqlite_dbapi.pool.PoolKeywords",
    "dqlite_dbapi.aio.connection.connect": f"{_DRIVER}.ConnectKeywords",
    "dqlite_dbapi.aio.cluster.AsyncClient": f"{_DRIVER}.ClientKeywords",
    "dqlite_dbapi.aio.pool.AsyncConnectionPool": "dqlite_dbapi.aio.pool.AsyncPoolKeywords",
    "dqlite_node.app.App": f"{_MEMBERS}.AppKeywords",
    "dqlite_node.node.Node": f"{_MEMBERS}.NodeKeywords",
    "dqlite_node.local_cluster.LocalCluster": f"{_MEMBERS}.LocalClusterKeywords",
}


class DeclaredOptions(griffe.Extension):
    """Gives the entry points the docstrings that they have at run time, with types."""

    def on_package(self, *, pkg: griffe.Module, **_: object) -> None:
        """Replace the docstrings in one package."""
        loaded = pkg.modules_collection
        for path, keywords in _KEYWORDS.items():
            if path.startswith(f"{pkg.name}."):
                docstring = griffe.dynamic_import(path).__doc__
                loaded[path].docstring.value = _with_types(docstring, loaded[keywords])


def _with_types(docstring: str, keywords: griffe.Class) -> str:
    """Write each option as `name (type):`."""
    types = {name: each.annotation for name, each in keywords.attributes.items()}
    types["row_factory"] = "RowFactory | None"  # only the overloads have it
    for name, annotation in types.items():
        docstring = re.sub(rf"(?m)^    {name}:", f"    {name} ({annotation}):", docstring)
    return docstring
