"""The shop's own tests."""

import flask_app
import pytest


@pytest.mark.parametrize("_number", range(4))
def test_home(_number):
    assert flask_app.app.test_client().get("/").status_code == 200
