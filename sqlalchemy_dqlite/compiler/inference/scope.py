"""What the functions of this package know of the place for which they write SQL."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from sqlalchemy import ColumnElement, types
from sqlalchemy.sql import operators

from ...common.meaning import meaning_of
from .decimal_kinds import Number
from .elements import Element
from .inference import Inference
from .kinds import Kind

if TYPE_CHECKING:
    from sqlalchemy.sql.compiler import SQLCompiler

    from ...types.decimals import Processor


@dataclass
class Notes:
    """What one part of a statement has to know of another, to compile its decimals."""

    #: The result column that is compiled next. It may be a text, since SQL cannot see it.
    all_digits_of: Element = None
    #: The results that SQL sees on their way into a column, with that column's scale.
    carried: dict[Element, int | None] = field(default_factory=dict)
    #: What parameters pass after the processors of their types, by their names.
    conversions: dict[str, Processor] = field(default_factory=dict)


class Scope:
    """A compiler, with the keywords that it has passed down to one element."""

    __slots__ = ("compiler", "inference", "notes", "options")

    def __init__(
        self, compiler: SQLCompiler, inference: Inference, notes: Notes, options: dict[str, Any]
    ) -> None:
        """Hold a compiler's state; `options` are the keywords of its `visit_` method."""
        self.compiler = compiler
        self.inference = inference
        self.notes = notes
        self.options = options

    @property
    def is_like_file(self) -> bool:
        """Whether the scheme is `sqlite+dqlite://`, whose programs expect SQLite's answers."""
        return not meaning_of(self.compiler.dialect).translates_expressions

    @property
    def is_in_index(self) -> bool:
        """Whether this SQL defines an index, or names one as the target of an upsert."""
        return bool(self.options.get("in_index"))

    @property
    def is_in_schema(self) -> bool:
        """Whether this SQL may be stored in a schema, or has to match what is stored there."""
        if self.is_in_index or "in_schema" in self.options:
            return self.is_in_index or bool(self.options["in_schema"])
        # DDL has no statement here, and Alembic compiles the expressions of its DDL one by one.
        statement = self.compiler.statement
        return statement is None or isinstance(statement, ColumnElement)

    def kind(self, element: Element) -> Kind:
        """Return what an expression's value stands for."""
        return self.inference.kind(element)

    def are_decimals(self, *values: Element) -> bool:
        """Whether PostgreSQL computes with these values as decimals."""
        return not self.is_like_file and max(map(self.inference.number, values)) is Number.DECIMAL

    def sql(self, element: Element, **options: Any) -> str:
        """Compile a part of the element. Its SQL may be used several times, with its parameters."""
        return self.compiler.process(element, **{**self.options, **options})

    def operand(self, element: Element) -> str:
        """Compile a part so that it may stand beside any operator."""
        return self.sql(element.self_group(against=operators.getitem))

    def literal(self, text: str) -> str:
        """Return a text as a literal of SQL."""
        return self.compiler.render_literal_value(text, types.String())
