"""Tells SQLAlchemy's test suites which features dqlite has: those of SQLite.

To use it, set `requirement_cls` in setup.cfg or pass `--requirements`. In SQLAlchemy's own source
tree it extends `test/requirements.py`, elsewhere the suite's defaults.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

from sqlalchemy.testing import exclusions
from sqlalchemy.testing.requirements import SuiteRequirements

if TYPE_CHECKING:
    from sqlalchemy.testing.config import Config

_SQLITE = "sqlite"


def _base_class() -> type:
    try:
        base: type = import_module("test.requirements").DefaultRequirements
    except ImportError, AttributeError:
        return SuiteRequirements
    return base


def _treat_dqlite_as_sqlite() -> None:
    """Make the suites' conditions for SQLite, or for its usual drivers, apply to dqlite as well."""
    original: Any = exclusions.SpecPredicate.__call__

    def call(self: exclusions.SpecPredicate, config: Config | None) -> bool:
        backend, _, driver = self.db.partition("+")
        dialect: Any = config.db.dialect if config is not None else None
        if backend not in ("", _SQLITE) or not getattr(dialect, "is_dqlite", False):
            return bool(original(self, config))
        if backend == "" and dialect.is_async:  # limits of aiosqlite, which dqlite does not have
            return False
        if driver not in ("", "aiosqlite" if dialect.is_async else "pysqlite"):
            return False
        return bool(original(type(self)(dialect.name, self.op, self.spec), config))

    exclusions.SpecPredicate.__call__ = call  # type: ignore[method-assign]


_treat_dqlite_as_sqlite()


def _translates_queries(config: Config) -> bool:
    return bool(config.db.dialect.name == "dqlite")


class Requirements(_base_class()):  # type: ignore[misc]
    """SQLite's requirements, which apply to dqlite too, and what `dqlite://` adds to them."""

    @property
    def fetch_first(self) -> Any:
        """FETCH, and likewise named VALUES."""
        return exclusions.only_if(_translates_queries)  # type: ignore[no-untyped-call]

    @property
    def parens_in_union_contained_select_w_limit_offset(self) -> Any:
        """A part of a UNION in parentheses, on which SQLite's own dialect must still fail."""
        return exclusions.succeeds_if(_translates_queries)  # type: ignore[no-untyped-call]

    @property
    def reflect_indexes_with_expressions(self) -> Any:
        """Expressions in `get_indexes()`."""
        return exclusions.only_if(_translates_queries)  # type: ignore[no-untyped-call]

    fetch_no_order_by = implicitly_named_constraints = table_value_constructor = fetch_first
    parens_in_union_contained_select_wo_limit_offset = (
        parens_in_union_contained_select_w_limit_offset
    )

    def get_order_by_collation(self, config: Config) -> str:
        """Return a collation of SQLite's; the inherited method looks it up by dialect name."""
        return "NOCASE"
