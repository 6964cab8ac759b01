"""`class_row` lets a model of pydantic judge its arguments."""

from __future__ import annotations

import pydantic
import pytest
from pydantic.alias_generators import to_camel

from dqlite_dbapi import ProgrammingError, class_row

pytestmark = pytest.mark.slow  # the quick tests lack pydantic


class Camel(pydantic.BaseModel):
    model_config = pydantic.ConfigDict(alias_generator=to_camel, validate_by_name=True)
    id: int
    unit_count: int


class Brief(pydantic.BaseModel):
    id: int


class Closed(Brief, extra="forbid"):
    pass


@pytest.mark.parametrize("cls", [Camel, Brief])
def test_class_row_lets_the_class_judge_its_arguments(cls):
    make = class_row(cls).maker(("id", "unit_count"))
    assert make((1, 2)).id == 1
    with pytest.raises(pydantic.ValidationError, match="valid integer"):
        make(("one", 2))


@pytest.mark.parametrize(("names", "named"), [(("key",), "id"), (("id", "more"), "more")])
def test_class_row_names_the_column_that_a_model_refuses(names, named):
    with pytest.raises(ProgrammingError, match=repr(named)):
        class_row(Closed).maker(names)((1,) * len(names))
