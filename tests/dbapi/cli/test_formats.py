"""Values that go into an output come out of it, and stay text."""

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
from dqlite_dbapi.cli import exit_status, formats
from dqlite_dbapi.cli.formats import WRITERS
from dqlite_dbapi.cli.progress import progress
from dqlite_dbapi.util.escaping import printable
from tests.support.texts import odd_texts

pytestmark = pytest.mark.slow

TEXTS = odd_texts(2000)
FORMULAS = ["=1+1", "+49 30 1234", "-2+3", "@SUM(A1)", "\t=A1", " =A1", "\uff1dA1"]
HARMLESS = [-5, -0.02, "-1,234.56", "-1e-07", "-", "a=b", None]


def written(style, values, name="text"):
    out = io.StringIO(newline="")
    WRITERS[style]([name], zip(values), out)
    return out.getvalue()


def cells(text, **options):
    return [value for row in csv.reader(io.StringIO(text, newline=""), **options) for value in row]


def rendered(text):
    """Return what the cells of a Markdown table show; None for one with markup."""
    tokens = MarkdownIt("commonmark").enable(["table", "strikethrough"]).parse(text)
    return [
        "".join(each.content for each in token.children)
        if all(each.type == "text" for each in token.children)
        else None
        for token in tokens
        if token.type == "inline"
    ]


def test_csv_and_json_preserve_any_text():
    assert cells(written("csv", TEXTS))[1:] == TEXTS
    assert [row["text"] for row in json.loads(written("json", TEXTS))] == TEXTS


def test_duplicate_column_names_get_unique_keys():
    assert formats.unique(["a", "a", "a:2", "a"]) == ["a", "a:3", "a:2", "a:4"]


def test_markdown_table_renders_any_text_literally():
    assert rendered(written("md", TEXTS))[1:] == list(map(printable, TEXTS))


def test_markdown_message_renders_any_text_literally():
    for text in TEXTS:
        line = formats.markdown_message(f"a{text}z")
        shown = "".join(each.content for each in MarkdownIt().parseInline(line)[0].children)
        assert shown.replace("`", "") == printable(f"a{text}z").replace("`", "")
    advice = "run `rm -f '__x__ *'`, or (`ls`) for archive_key"
    assert formats.markdown_message(advice) == advice


def test_table_beyond_the_memory_limit_is_complete_and_aligned(monkeypatch):
    monkeypatch.setattr(formats, "_MAX_IN_MEMORY", 100)
    lines = written("table", TEXTS).splitlines()
    assert len(set(map(formats.width, lines))) == 1
    shown = [printable(text).rstrip(" ") for text in TEXTS]
    assert [line[2:-1].rstrip(" ") for line in lines[3:-1]] == shown


@pytest.mark.parametrize("formula", FORMULAS, ids=ascii)
def test_plain_csv_warns_of_a_formula_once(formula, capsys):
    assert cells(written("csv", ["Ann", formula, formula], "guest"))[2:] == [formula] * 2
    (note,) = capsys.readouterr().err.splitlines()
    assert "row 3, column guest" in note
    assert "`spreadsheet`" in note


def test_negative_numbers_are_not_treated_as_formulas(capsys):
    plain = cells(written("csv", HARMLESS))
    assert cells(written("spreadsheet", HARMLESS).removeprefix("\ufeff")) == plain
    assert capsys.readouterr().err == ""


def test_spreadsheet_format_escapes_formulas(capsys):
    texts = ["=name", *FORMULAS, *TEXTS]
    text = written("spreadsheet", texts[1:], texts[0])
    assert text.startswith("\ufeff")
    for before, after in zip(texts, cells(text[1:]), strict=True):
        assert after in (before, f"'{before}")
        assert not after.lstrip().startswith(tuple("=+@")) or len(after.strip()) == 1
    assert capsys.readouterr().err == ""


def test_a_progress_bar_shows_names_as_they_are(monkeypatch):
    screen = io.StringIO()
    screen.isatty = lambda: True
    monkeypatch.setattr(sys, "stderr", screen)
    monkeypatch.setenv("COLUMNS", "200")
    for title in ("sales [final].csv", "shop[/eu]", "a\x1b[8m:smile:"):
        with progress(title, "rows") as report:
            report(1, 2, title)
        assert printable(title) in screen.getvalue()
    assert "\x1b[8m" not in screen.getvalue()


def test_error_messages_keep_commands_verbatim_and_are_truncated(run, url):
    hint = "use overwrite=True, or `link 'a  b' 'dqlite://h/db?foreign_keys=True'`"
    text, _ = exit_status.explain(dqlite_dbapi.DataError("no", hint=hint))
    assert hint.replace("overwrite=True", "--overwrite") in text
    assert "a  b" in run("sql", url, 'SELECT * FROM "a  b"').stderr
    assert len(run("sql", url, f"SELECT {'x' * 100_000}").stderr) < 3000


@pytest.mark.parametrize("comment", ["-- monthly report", "--report", "--=====", "--a=b c"])
def test_statements_may_begin_with_a_comment(run, url, comment, monkeypatch):
    script = f"{comment}\nSELECT 42 AS total"
    assert run("sql", url, script, "--format", "csv").stdout == "total\n42\n"
    monkeypatch.setenv("DQLITE_URL", url)
    assert run("sql", "--format=csv", script).stdout == "total\n42\n"


@pytest.mark.parametrize("name", ["a\\b.db", "a\nb.db", os.fsdecode(b"caf\xe9.db")], ids=ascii)
def test_sha256sum_reads_the_checksum_of_any_name(run, books, tmp_path, name):
    assert run("dump", books, tmp_path / name).exit_code == exit_status.DONE
    check = ["sha256sum", "--check", f"{name}.sha256"]
    subprocess.run(check, cwd=tmp_path, capture_output=True, check=True)
    assert "checksum verified" in run("restore", f"{books}2", tmp_path / name).stdout


def shell(url, folder, script):
    command = [sys.executable, "-m", "dqlite_dbapi", "shell", url]
    env = {**os.environ, "XDG_CONFIG_HOME": str(folder)}
    return subprocess.run(command, input=script.encode(), env=env, capture_output=True, check=False)


def test_the_shell_writes_whole_values_to_pipes_and_files(url, tmp_path):
    texts = [*TEXTS[:300], "x" * 600]
    with closing(dqlite_dbapi.connect(url)) as connection:
        connection.execute("CREATE TABLE t (a)")
        connection.executemany("INSERT INTO t VALUES (?)", zip(texts))
        connection.commit()
    modes = ["csv-tab", "json", "jsonl", "markdown", "github", "list", "tsv", "table"]
    script = "".join(f".mode {mode}\n.once {tmp_path / mode}\nSELECT a FROM t;\n" for mode in modes)
    script += f".mode json\n.once {tmp_path / 'numbers'}\nVALUES (1.5), (10.25);\n"
    script += f".once {tmp_path / 'none'}\nSELECT 1 WHERE 0;\n"
    done = shell(url, tmp_path, f"{script}.mode csv\nSELECT a FROM t;")
    files = {mode: (tmp_path / mode).read_bytes().decode() for mode in [*modes, "numbers"]}
    assert cells(done.stdout.decode())[1:] == texts
    assert cells(files["csv-tab"], delimiter="\t")[1:] == texts
    assert [row["a"] for row in json.loads(files["json"])] == texts
    assert [json.loads(line)["a"] for line in files["jsonl"].split("\n")[:-1]] == texts
    assert json.loads(files["numbers"]) == [{"column1": 1.5}, {"column1": 10.25}]
    for mode in ("markdown", "github"):
        assert rendered(files[mode])[1:] == list(map(printable, texts))
    assert files["list"] == "".join(f"{text}\n" for text in ["a", *texts])
    assert files["tsv"].count("\n") == len(texts) + 1
    assert b"csv-tab keeps them" in done.stderr
    assert texts[-1] in files["table"]
    assert "\x1b" not in files["table"]


@pytest.mark.release
@pytest.mark.parametrize(
    ("line", "encoding"),
    [("table_format = CSV", "utf-8"), ("multi_line", "utf-8"), ("multi_line = True", "utf-16")],
)
def test_invalid_shell_config_fails_with_one_line(url, tmp_path, line, encoding):
    file = tmp_path / "dqlite-py" / "config"
    file.parent.mkdir()
    file.write_text(f"[main]\n{line}\n", encoding)
    done = shell(url, tmp_path, "SELECT 1;")
    (message,) = done.stderr.decode().splitlines()
    assert (done.returncode, str(file) in message) == (exit_status.FAILED, True)
