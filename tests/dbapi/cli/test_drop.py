"""`dqlite-py drop-database` removes only what it was clearly told to."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from dqlite_dbapi import Client
from dqlite_dbapi.cli import drop


@pytest.fixture
def exists(cluster, database):
    with Client(cluster.addresses) as client:
        yield lambda: database in client.databases()


@pytest.fixture
def terminal(monkeypatch):
    monkeypatch.setattr(drop, "sys", SimpleNamespace(stdin=SimpleNamespace(isatty=lambda: True)))


def test_drop_without_a_terminal_needs_the_yes_flag(run, books, database, exists):
    refused = run("drop-database", books, database, text=f"{database}\n")
    assert (refused.exit_code, exists()) == (64, True)
    assert "needs --yes" in refused.stderr
    done = run("drop-database", books, database, "--yes")
    assert (done.exit_code, done.stdout) == (0, f"the database '{database}' was removed\n")
    assert not exists()


@pytest.mark.parametrize("answer", ["y\n", "\n", ""])
def test_drop_is_confirmed_only_by_typing_the_database_name(
    run, books, database, exists, terminal, answer
):
    assert run("drop-database", books, database, text=answer).exit_code != 0
    assert exists()
    done = run("drop-database", books, database, text=f"{database}\n")
    assert (done.exit_code, exists()) == (0, False)
    assert f"'{database}' (8,192 bytes) from 127.0.0.1:" in done.stderr


def test_drop_needs_a_database_name_besides_the_url(run, books, exists, monkeypatch):
    assert run("drop-database", books, "--yes").exit_code == 64
    monkeypatch.setenv("DQLITE_URL", books)
    assert run("drop-database", "--yes").exit_code == 64
    assert run("drop-database", books, "--yes").exit_code == 64
    assert exists()


def test_drop_is_refused_if_the_url_names_another_database(run, books, exists):
    refused = run("drop-database", books, "other", "--yes")
    assert (refused.exit_code, exists()) == (64, True)
    assert "URL names the database" in refused.stderr


def test_dropping_a_missing_database_fails_without_if_exists(run, url, database):
    assert run("drop-database", url, database, "--yes").exit_code == 1
    assert run("drop-database", url, database, "--yes", "--if-exists").exit_code == 0


@pytest.mark.slow
def test_the_history_shows_the_removal(run, books, database):
    run("drop-database", books, database, "--yes")
    lines = run("history", books, "--most", 1).stdout.splitlines()
    (line,) = (each for each in lines if "removed the database" in each)
    moment = line.strip("|│ ")[: len("2026-03-01 14:30:00.000000+00:00")]
    back = run("restore", books, "--at", moment, "--sql", "SELECT title FROM book WHERE id = 1")
    assert "Momo" in back.stdout
