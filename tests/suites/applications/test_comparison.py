"""The suite of applications notices what it should. These tests install no application."""

import sys
from datetime import date, datetime
from pathlib import Path
from uuid import uuid4

import pytest

from tests.suites.applications import comparison
from tests.suites.histories.state import Table


def result(row=("ada", "salt 1"), **changes):
    answer = {"link": f"/users/{uuid4()}", "at": str(datetime.now()), "tags": ["a", "b"], "age": 1}
    table = Table((), {}, ("name", "hash"), [row])
    return comparison.Result([["GET /user", {**answer, **changes}]], {"user": table})


@pytest.mark.parametrize(
    ("changes", "subjects"),
    [
        ({"row": ("ada", "salt 2")}, []),
        ({"row": ("ada", None)}, ["user::values of hash"]),
        ({"row": ("Ada", "salt 1")}, ["user::values of name"]),
        ({"age": True}, ["answer 1::/age"]),
        ({"at": "2020-01-01 00:00:00"}, ["answer 1::/at"]),
        ({"link": f"/groups/{uuid4()}"}, ["answer 1::/link"]),
        ({"roles": []}, ["answer 1::/roles"]),
        ({"tags": ["b", "a"]}, ["answer 1::/tags/0", "answer 1::/tags/1"]),
    ],
)
def test_only_volatile_values_may_differ(changes, subjects):
    found = comparison.compare(result(), result(**changes), ("hash",), date.today())
    assert [subject for subject, _ in found] == subjects


# Only the audit event is raised: nothing is looked up.
HIDDEN_LOOKUP = """
import contextlib, sys
with contextlib.suppress(OSError):
    sys.audit("socket.getaddrinfo", "host.invalid", 443)
"""


@pytest.mark.parametrize(
    ("script", "reason"), [("assert False", "status 1"), (HIDDEN_LOOKUP, "another host")]
)
def test_script_that_fails_or_looks_up_another_host_fails_the_suite(
    script, reason, tmp_path, monkeypatch, capsys
):
    (tmp_path / "applications" / "keystone").mkdir(parents=True)
    (tmp_path / "run_keystone.py").write_text(script, encoding="utf-8")
    monkeypatch.setattr(comparison, "BUILD", tmp_path)
    monkeypatch.setattr(comparison, "SCRIPTS", tmp_path)
    monkeypatch.setattr(comparison, "install", lambda *_: Path(sys.executable))
    assert comparison.run_application("keystone") == 1
    assert reason in capsys.readouterr().out
