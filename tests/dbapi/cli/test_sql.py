"""`dqlite-py sql`: formats, stdin, transactions, exit statuses."""

from __future__ import annotations

import csv
import io
import json
import os
import subprocess
import sys
from contextlib import closing

import pytest
from markdown_it import MarkdownIt

import dqlite_dbapi
from dqlite_dbapi.cli import exit_status

pytestmark = pytest.mark.windows

ALL = "SELECT id, title, cover FROM book ORDER BY id"


def rows(run, url, query):
    done = run("sql", url, query, "--format", "jsonl")
    return [list(json.loads(line).values()) for line in done.stdout.splitlines()]


def test_json_format_prints_objects_with_base64_blobs(run, books):
    done = run("sql", books, ALL, "--format", "json")
    assert done.exit_code == exit_status.DONE
    assert json.loads(done.stdout) == [
        {"id": 1, "title": "Momo", "cover": "Af8="},
        {"id": 2, "title": "a|b,c", "cover": None},
        {"id": 3, "title": "line\nbreak\x1b", "cover": ""},
    ]


def test_json_handles_empty_results_and_duplicate_column_names(run, books):
    assert json.loads(run("sql", books, "SELECT 1 WHERE 0", "--format", "json").stdout) == []
    done = run("sql", books, "SELECT 1 AS a, 2 AS a, 9e999 AS b", "--format", "jsonl")
    assert json.loads(done.stdout) == {"a": 1, "a:2": 2, "b": "inf"}


def test_csv_format_prints_a_header_and_hex_blobs(run, books):
    done = run("sql", books, ALL, "--format", "csv")
    assert list(csv.reader(io.StringIO(done.stdout))) == [
        ["id", "title", "cover"],
        ["1", "Momo", "x'01ff'"],
        ["2", "a|b,c", ""],
        ["3", "line\nbreak\x1b", "x''"],
    ]


def test_markdown_format_prints_an_escaped_table(run, books):
    assert run("sql", books, ALL, "--format", "md").stdout.splitlines() == [
        "| id | title | cover |",
        "| --- | --- | --- |",
        "| 1 | Momo | x'01ff' |",
        "| 2 | a\\|b,c | NULL |",
        "| 3 | line\\nbreak\\x1b | x'' |",
    ]


def test_a_table_shows_no_control_characters(run, books):
    shown = run("sql", books, ALL).stdout
    assert "\x1b" not in shown
    assert [line.split()[1::2][:1] for line in shown.splitlines()[3:6]] == [["1"], ["2"], ["3"]]


@pytest.mark.parametrize("argument", [(), ("-",)])
def test_statements_are_read_from_stdin(run, books, argument):
    script = "INSERT INTO book (id) VALUES (4);\nDELETE FROM book WHERE id < 3; -- two\n"
    done = run("sql", books, *argument, "--verbose", text=script)
    assert (done.exit_code, done.stdout) == (exit_status.DONE, "")
    assert [line.split()[0] for line in done.stderr.splitlines()] == ["1", "2"]
    assert rows(run, books, "SELECT id FROM book") == [[3], [4]]


@pytest.mark.parametrize(
    ("flags", "left"), [((), [[1], [3]]), (("--transaction",), [[1], [2], [3]])]
)
def test_script_stops_at_the_first_error(run, books, flags, left):
    done = run(
        "sql", books, "DELETE FROM book WHERE id = 2; SELECT nothing; DELETE FROM book", *flags
    )
    assert done.exit_code == exit_status.FAILED
    assert len(done.stderr.splitlines()) == 1
    assert rows(run, books, "SELECT id FROM book") == left


def test_transaction_flag_commits_the_script(run, books):
    assert run("sql", books, "DELETE FROM book; SELECT 1", "--transaction").exit_code == 0
    assert rows(run, books, "SELECT id FROM book") == []


def test_a_transaction_left_open_is_reported(run, books):
    done = run("sql", books, "BEGIN; DELETE FROM book")
    assert done.exit_code == exit_status.FAILED
    assert rows(run, books, "SELECT count(*) FROM book") == [[3]]


def test_dash_takes_the_url_from_the_environment(run, books, monkeypatch):
    monkeypatch.setenv("DQLITE_URL", books)
    assert rows(run, "-", "SELECT count(*) FROM book") == [[3]]


@pytest.mark.parametrize(
    ("words", "status"),
    [
        ((), exit_status.USAGE),
        (("sql",), exit_status.USAGE),
        (("sql", "http://h/db", "SELECT 1"), exit_status.USAGE),
        (("sql", "dqlite://h/db?colour=red", "SELECT 1"), exit_status.USAGE),
        (("sql", "h", "SELECT 1", "--format", "xml"), exit_status.USAGE),
        (("brew",), exit_status.USAGE),
        (("shell", "h"), exit_status.USAGE),
        (("cluster",), exit_status.USAGE),
        (("restore", "h", "/nowhere/file"), exit_status.USAGE),
        (
            ("sql", "dqlite://127.0.0.1:1/db?connect_timeout=0.2", "SELECT 1"),
            exit_status.UNAVAILABLE,
        ),
        (("dump", "dqlite://127.0.0.1:1/db", "file", "--timeout", "0.2"), exit_status.UNAVAILABLE),
    ],
)
def test_every_failure_is_one_line(run, words, status, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    done = run(*words)
    assert done.exit_code == status
    assert done.stdout == ""
    assert len(done.stderr.splitlines()) == 1
    assert done.stderr.startswith("dqlite-py: ")


@pytest.mark.parametrize(
    ("error", "status"),
    [
        (dqlite_dbapi.CommitUnknown("?"), exit_status.UNKNOWN),
        (dqlite_dbapi.Timeout("late"), exit_status.UNAVAILABLE),
        (dqlite_dbapi.Busy("busy"), exit_status.FAILED),
        (FileNotFoundError(2, "no such file", "x"), exit_status.FAILED),
    ],
)
def test_errors_map_to_exit_codes(error, status):
    assert exit_status.explain(error)[1] == status


@pytest.mark.parametrize(
    ("script", "flags", "named"),
    [
        ("DELETE FROM book;\n-- two\n\nSELECT\n nothing;", (), "first 1 statements"),
        ("DELETE FROM book;\n\n\nSELECT nothing;", ("--transaction",), "no statement"),
        ("DELETE FROM book; BEGIN; SELECT 1;\n\n\nSELECT nothing;", (), "first 1 statements"),
    ],
)
def test_an_error_names_line_and_statement(run, books, script, flags, named):
    done = run("sql", books, *flags, text=script)
    assert "in line 4: SELECT nothing" in done.stderr
    assert f"{named} committed" in done.stderr
    assert rows(run, books, "SELECT count(*) FROM book") == [[3 if flags else 0]]


TEXTS = [
    *(
        "\u0645\u06cc\u200c\u062e\u0648",
        "山田\u3000太郎",
        "10\u00a0€",
        "👩\u200d💻",
        "\u05d0\u200f!",
    ),
    *("a\\|b", "<b> *x* _y_ `z` &amp; a_b [c](d)"),
]


@pytest.mark.parametrize("style", ["table", "md"])
def test_output_keeps_unicode_text_and_escapes_control_characters(run, url, style):
    """Joiners and blanks are letters of many languages; only controls are escaped."""
    values = ", ".join(f"'{text}'" for text in TEXTS)
    shown = run("sql", url, f"SELECT {values}", "--format", style).stdout
    if style == "table":
        assert all(f"| {text} " in shown for text in TEXTS)
    else:
        cells = [
            part
            for token in MarkdownIt("js-default").parse(shown)
            for part in [token.children]
            if part
        ]
        assert ["".join(each.content for each in cell) for cell in cells][len(TEXTS) :] == TEXTS
    sent = run(
        "sql",
        url,
        "SELECT char(27) || '[31m', char(0x202e), char(0x9b), char(7)",
        "--format",
        style,
    )
    assert not set("\x1b\u202e\x9b\x07") & set(sent.stdout)


def test_error_messages_escape_control_characters(run, url):
    done = run("sql", url, 'SELECT * FROM "\x1b]0;title\x07"')
    assert "\x1b" not in done.stderr
    assert "title" in done.stderr


@pytest.mark.parametrize(
    ("character", "shown", "remedy"),
    [("\ufeff", r"\ufeff", "utf-8-sig"), ("\u200b", r"\u200b", "remove the invisible character")],
)
def test_invisible_character_before_a_url_is_shown(run, url, monkeypatch, character, shown, remedy):
    monkeypatch.setenv("DQLITE_URL", url)  # the refused URL must not become a statement for it
    done = run("sql", character + url.replace("://", "://web:hunter2@"), text="SELECT 1")
    assert done.exit_code == exit_status.USAGE
    assert f"begins with '{shown}dqlite://' instead of 'dqlite://'" in done.stderr
    assert remedy in done.stderr
    assert "hunter2" not in done.stderr


def test_script_encoding_is_utf8_or_comes_from_the_flag(run, url):
    script = "CREATE TABLE city (name); INSERT INTO city VALUES ('Köln')"
    for encoding in ("utf-8-sig", "utf-16", "cp1252"):
        flags = () if encoding == "utf-8-sig" else ("--encoding", encoding)
        done = run("sql", url, *flags, text=script.encode(encoding))
        assert done.exit_code == exit_status.DONE, done.stderr
        assert rows(run, url, "SELECT name FROM city") == [["Köln"]]
        run("sql", url, "DROP TABLE city")
    assert "--encoding" in run("sql", url, text=script.encode("cp1252")).stderr


@pytest.mark.slow
@pytest.mark.parametrize("encoding", ["ascii", "cp1252"])
def test_redirected_output_is_always_utf8(url, encoding):
    command = [sys.executable, "-m", "dqlite_dbapi", "sql", url, "SELECT 'Győr'", "--format", "csv"]
    env = {**os.environ, "PYTHONIOENCODING": encoding}
    done = subprocess.run(command, env=env, capture_output=True, check=True)
    assert done.stdout.decode("utf-8").splitlines()[1] == "Győr"


def test_csv_output_round_trips_through_load(run, url, tmp_path):
    values = [["tea\rmilk", "a\nb", 'say "yes"', " ;, ", "x'01'"], [None, "", "-", "\u2028", "1"]]
    file = tmp_path / "note.csv"
    with closing(dqlite_dbapi.connect(url)) as connection:
        connection.execute("CREATE TABLE note (a, b TEXT, c TEXT, d TEXT, e TEXT)")
        connection.executemany("INSERT INTO note VALUES (?, ?, ?, ?, ?)", values)
        connection.commit()
    file.write_bytes(run("sql", url, "SELECT * FROM note", "--format", "csv").stdout_bytes)
    run("sql", url, "DELETE FROM note")
    assert run("load", url, file).exit_code == exit_status.DONE
    assert rows(run, url, "SELECT * FROM note") == values
