"""The fuzzers' targets as tests: what was found before, and a little that hypothesis makes up."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dqlite_dbapi import sql as sql_module
from dqlite_dbapi.sql import Kind
from tests.fuzz.fragments import APART, DERIVED, raw, sentence
from tests.fuzz.run import TARGETS as NAMES
from tests.fuzz.seeds import SEEDS
from tests.fuzz.statements import Judge
from tests.fuzz.targets import TARGETS

pytestmark = pytest.mark.slow


def test_fuzz_runner_lists_every_target():
    assert TARGETS.keys() == NAMES.keys()


@pytest.mark.parametrize(
    ("target", "seed"),
    [
        pytest.param(target, seed, id=f"{target}-{name}")
        for target, seeds in SEEDS.items()
        for name, seed in seeds.items()
    ],
)
def test_inputs_that_once_failed_now_pass(target, seed):
    TARGETS[target](seed)


@pytest.mark.parametrize("name", list(TARGETS))
def test_targets_pass_on_inputs_generated_by_hypothesis(name):
    @settings(max_examples=100)
    @given(st.binary(max_size=200))
    def run(data):
        TARGETS[name](data)

    run()


@settings(max_examples=200)
@given(st.sampled_from([APART, DERIVED]), st.binary(min_size=1, max_size=60))
def test_classifier_agrees_with_sqlite_on_generated_statements(kind, choices):
    TARGETS["statements"](bytes([kind]) + choices)


def test_sqlite_oracle_compiles_a_valid_statement():
    judge = Judge()
    judge.judge(sentence(raw("WITH c AS (SELECT 1) DELETE FROM t")))
    assert judge.compiled == 1


@pytest.mark.parametrize(
    ("sql", "change"),
    [
        ("DELETE FROM t", {"is_read": True}),
        ("DELETE FROM t", {"is_simple": True}),
        ("DELETE FROM t RETURNING a", {"returning": False}),
        ("DELETE FROM t RETURNING a", {"returns_rows": False}),
        ("COMMIT", {"kind": Kind.ROLLBACK}),
        ("RELEASE x", {"target": "y"}),
        ("SELECT ?", {"slots": 2}),
    ],
)
def test_fuzzer_detects_a_broken_statement_classifier(sql, change, monkeypatch):
    def classify(text):
        return sql_module.classify(text)._replace(**change)

    monkeypatch.setattr("tests.fuzz.statements.classify", classify)
    with pytest.raises(AssertionError):
        Judge().judge(sql)


def test_fuzzer_detects_differing_row_decoders(monkeypatch):
    monkeypatch.setattr("dqlite_dbapi.wire.pyrows.decode", lambda *_: True)
    with pytest.raises(AssertionError):
        TARGETS["rows"](b"\1" + b"\xff" * 8)
