"""`dqlite-py load` keeps each value of a CSV file, or a note names its column and a line."""

from __future__ import annotations

import csv
import json
import random
import re
from decimal import Decimal

import click
import pytest

from dqlite_dbapi.cli import exit_status
from dqlite_dbapi.cli.csv_load import reader as csv_file
from dqlite_dbapi.cli.csv_load.columns import unique_names
from dqlite_dbapi.cli.csv_load.reader import CsvFile
from tests.dbapi.cli.csv_load.test_csv_import import read
from tests.support.allocations import allocates_less_than
from tests.support.texts import odd_texts

pytestmark = pytest.mark.slow


@pytest.fixture
def load(run, url, tmp_path):
    """Load a text into the table t, which has `columns` if they are given; gives the notes."""

    def invoke(text, *options, columns=None, name="t.csv", status=exit_status.DONE):
        run("sql", url, "DROP TABLE IF EXISTS t")
        if columns:
            run("sql", url, f"CREATE TABLE t ({columns})")
        (tmp_path / name).write_bytes(text.encode())
        done = run("load", url, tmp_path / name, *options)
        assert done.exit_code == status, done.stderr
        return done.stderr

    return invoke


KINDS = [
    lambda chance: str(chance.randint(-300, 300)),
    lambda chance: str(chance.randint(-(2**64), 2**64)),
    lambda chance: str(chance.randint(2**53, 2**63 - 1)),
    lambda chance: f"{chance.uniform(-99, 99):.2f}",
    lambda chance: f"3.{chance.randint(0, 20)}",
    lambda chance: repr(chance.random() * 10 ** chance.randint(-300, 300)),
    lambda chance: f"0.{chance.getrandbits(80)}",
    lambda chance: f"{chance.randint(0, 300):03}",
    lambda chance: f"{chance.randint(1, 99)}e{chance.randint(1, 999)}",
    lambda chance: f"${chance.randint(1, 99)}.50",
    lambda chance: odd_texts(1, chance.random())[0],
]


@pytest.mark.parametrize("declared", [None, "INTEGER", "REAL", "STRING", "TEXT"])
@pytest.mark.parametrize("seed", range(4))
def test_random_values_are_stored_unchanged_or_get_a_warning(load, url, tmp_path, declared, seed):
    chance = random.Random(f"{declared} {seed}")
    columns = []
    for _ in range(10):
        kinds = chance.sample(KINDS, chance.choice([1, 1, 2]))
        columns.append([chance.choices(kinds, [9, 1][: len(kinds)])[0](chance) for _ in range(30)])
    names = [f"c{number}" for number in range(len(columns))]
    file = tmp_path / "source"
    with file.open("w", encoding="utf-8", newline="") as out:
        csv.writer(out).writerows([names, *zip(*columns, strict=True)])
    table = declared and ", ".join(f"{name} {declared}" for name in names)
    notes = load(file.read_bytes().decode(), columns=table)
    rows = list(CsvFile(tmp_path / "t.csv").numbered_rows())
    for at, (name, texts) in enumerate(zip(names, columns, strict=True)):
        stored = [value for (value,) in read(url, f"SELECT {name} FROM t")]
        assert len(stored) == len(texts)
        if told := re.search(rf"column {name} has .*?\((.*?) in line (\d+)\)", notes):
            (row,) = (row for row in rows if row.line == int(told[2]))
            assert told[1] == repr(row.values[at])
            continue
        assert len(set(stored)) == len(set(texts)), name
        for text, value in zip(texts, stored, strict=True):
            is_number = not isinstance(value, str)
            if is_number and value is not None:
                assert Decimal(text) in (Decimal(repr(value)), Decimal(value)), name
                assert not re.match("0[0-9]", text), name
            else:
                assert value == text
        if declared is None and all(re.fullmatch(r"\$?-?\d+\.\d+", text) for text in texts):
            assert str not in map(type, stored), name


@pytest.mark.parametrize(
    ("values", "declared", "told"),
    [
        ("3.1 3.9 3.10", None, "3.10"),
        ("250.0 250.00", None, "250.00"),
        ("250 251 250.0", None, "250.0"),
        ("1.1 1.2 1.10", "STRING", "1.10"),
        ("17 07867", "STRING", "07867"),
        ("1 89445001021983048261", "INTEGER", "89445001021983048261"),
        ("1 9007199254740993", "REAL", "9007199254740993"),
        ("1.5 $3.50", "REAL", "$3.50"),
        ("1.5 NA", None, "NA"),
        ("1.5 2.5 unknown", None, "unknown"),
        ("1.5 1234567890123456789", None, "1234567890123456789"),
        ("12% 15%", None, "12%"),
        ("1'234.50 9.99", None, "1'234.50"),
        ("\uff11\uff12 \uff13", None, "\uff11\uff12"),
        ("7 8", "", "7"),
        ("1234.50 87.25 9.00 0.10", None, None),
        ("12.50 3 4.25", None, None),
        ("2.0 1.5 1.25 -3.5e-05", None, None),
        ("01234 99999 10115", None, None),
        ("+4930123456 +4940123456", None, None),
        ("Ann Bo 7", None, None),
        ("2024-03-05 2024-03-06", "DATE", None),
        ("3.1 3.10 007", "TEXT", None),
    ],
)
def test_warning_names_column_value_and_line(load, values, declared, told):
    text = "id,a\n" + "".join(f"1,{value}\n" for value in values.split())
    notes = load(text, columns=None if declared is None else f"id INTEGER, a {declared}")
    if told is None:
        assert notes == ""
    else:
        (note,) = notes.splitlines()
        assert "column a has" in note
        assert f"({told!r} in line {values.split().index(told) + 2})" in note


@pytest.mark.parametrize("is_new", [False, True])
def test_words_become_1_and_0_only_in_a_boolean_column(load, url, is_new):
    words = {"t": 1, "F": 0, "TRUE": 1, "False ": 0, "Yes": 1, "no": 0, "1": 1, "0": 0, "": None}
    text = "word,flag\n" + "".join(f"{word or 'f'},{word}\n" for word in words)
    if is_new:
        assert load(text, "--type", "flag=BOOLEAN") == ""
    else:
        assert load(text, columns="word TEXT, flag boolean") == ""
    expected = [(word or "f", flag) for word, flag in words.items()]
    assert read(url, "SELECT word, +flag FROM t") == expected


@pytest.mark.parametrize(
    ("check", "stored"),
    [
        ("CHECK (b IN ('t', 'f'))", "f"),
        (", CHECK (upper(B) IN ('T', 'F'))", "f"),
        ("CHECK ('f' = b)", "f"),
        ("CHECK (a = 'z' OR b IN ('t', 'f'))", "f"),
        (", CHECK ((b = 'f') = (a IS NOT NULL))", "f"),
        (", CHECK (a = 't' OR 'f' = b)", "f"),
        (", CHECK (coalesce(b, a) IN ('t', 'f'))", "f"),
        (", CHECK (b OR 'no' = a)", 0),
        ("CHECK (b IN (0, 1))", 0),
        (", CHECK (b OR a = 'no')", 0),
    ],
)
def test_boolean_column_keeps_words_if_its_check_names_them(load, url, check, stored):
    told = load("a,b\nno,f\n", columns=f"a TEXT, b BOOLEAN {check}")
    assert ("its CHECK names them" in told) == (stored == "f")
    assert read(url, "SELECT +b FROM t") == [(stored,)]


def test_note_repairs_words_that_a_boolean_column_already_holds(run, url, tmp_path):
    run("sql", url, "CREATE TABLE t (b BOOLEAN); INSERT INTO t VALUES ('T'), ('no '), ('maybe')")
    path = tmp_path / "t.csv"
    path.write_text("b\nt\n")
    _, repair = run("load", url, path).stderr.split("convert them with: ")
    run("sql", url, repair)
    assert read(url, "SELECT +b FROM t") == [(1,), (0,), ("maybe",), (1,)]
    assert run("load", url, path).stderr == ""


@pytest.mark.parametrize(
    ("declared", "right", "wrong", "told"),
    [
        ("BOOLEAN", "false", "falsch", "not Booleans"),
        ("BOOL", "f", "NULL", "--null=NULL"),
        ("CHAR(32)", "a-b", "123e4567-e89b-12d3-a456-426614174000", "UUIDs with hyphens"),
        ("BLOB", "x'00ff'", "\\x00ff", "PostgreSQL's notation"),
        ("DATE", "2026-03-14", "14.03.2026", "not ISO 8601"),
        ("DATE", "2024-02-29", "2026-02-29", "not ISO 8601"),
        ("DATE", "", "46095", "not ISO 8601"),
        ("DATE", "2026-03-14", "2026-03-14 00:00:00", "as 2026-03-14 in the file"),
        ("DATETIME", "", "14.03.2026 09:30", "as 2026-03-14 09:30:00.000000 in the file"),
        ("DATETIME", "", "2026-03-14T09:30Z", "in UTC as 2026-03-14 09:30:00.000000 in the file"),
        ("DATETIME", "", "2026-03-14T09:30Z", "; if the offsets differ"),
        ("TIMESTAMP", "", "1700000000", "; unless your program expects numbers"),
        ("DATE", "2026-03-14", "NA", "--null=NA"),
        ("DATETIME", "2026-03-14 09:30:00.5", "2026-03-14 09:30:00+00", "an offset"),
        ("DATETIME", "2026-03-14", "2026-03-14 9:30", "not ISO 8601"),
        ("TIMESTAMP", "2026-03-14T09:30", "2026-03-14T09:30Z", "an offset"),
    ],
)
def test_value_unlike_its_declared_type_is_kept_with_a_note(
    load, url, declared, right, wrong, told
):
    text = "id,a\n" + f"1,{right}\n" * 2000 + f"2,{wrong}\n"
    (note,) = load(text, columns=f"id INTEGER, a {declared}").splitlines()
    assert told in note
    assert f"({wrong!r} in line 2002)" in note
    assert read(url, "SELECT CAST(a AS TEXT) FROM t WHERE id = 2") == [(wrong,)]


@pytest.mark.parametrize(
    ("text", "columns", "rows"),
    [
        ("id,a,\n1,x,\n", None, [(1, "x")]),
        ("id,a,,\n1,x,,\n", "id INT, a TEXT", [(1, "x")]),
        ("id,a,\n1,,\n", None, [(1, "")]),
        ("id,a,,\n1,x,,\n2,y,z,\n", None, [(1, "x", ""), (2, "y", "z")]),
        ("id,\n1,\n", 'id INT, "?" TEXT', [(1, "")]),
        ("1,,\n2,,\n", "id INT, a TEXT", [(1, ""), (2, "")]),
    ],
)
def test_last_columns_without_name_and_values_are_left_out(load, url, text, columns, rows):
    load(text, columns=columns)
    assert read(url, "SELECT * FROM t") == rows


@pytest.mark.parametrize("columns", [None, 'a INT, b INT, "?_3" TEXT'])
def test_column_that_is_left_out_does_not_change_other_names(load, url, columns):
    load("a,b,,\n1,2,x,\n", columns=columns)
    assert read(url, "SELECT [?_3] FROM t") == [("x",)]


def test_later_file_fills_a_column_that_was_left_out_once_it_is_added(load, run, url, tmp_path):
    load("id,a,\n1,x,\n")
    later = tmp_path / "t.csv"
    later.write_text("id,a,\n2,y,z\n")
    assert "add the columns" in run("load", url, later).stderr

    run("sql", url, 'ALTER TABLE t ADD "?" TEXT')
    run("load", url, later)
    assert read(url, "SELECT * FROM t") == [(1, "x", None), (2, "y", "z")]


def test_late_value_in_an_unnamed_last_column_is_refused(load, url):
    text = "id,a,\n" + "1,x,\n" * 10_000 + "2,y,z\n"
    told = load(text, columns="id INT, a TEXT", status=exit_status.FAILED)
    assert "has no column for the unnamed column 3" in told
    assert read(url, "SELECT * FROM t") == []


def test_leading_zeros_late_in_a_text_column_get_a_warning(load):
    text = "a\n" + "".join(f"x{number}\n" for number in range(5000)) + "007\n"
    assert "('007' in line 5002)" in load(text, columns="a STRING")


@pytest.mark.parametrize("debit", ["(15.75)", "15.75-", "\N{MINUS SIGN}15.75", "+15.75"], ids=ascii)
def test_suggested_numeric_type_parses_signed_amounts(load, url, debit):
    text = f"id,net amount\n1,1234.50\n2,{debit}\n"
    assert "--type 'net amount=NUMERIC'" in load(text)
    assert load(text, "--type", "net amount=NUMERIC") == ""
    amount = 15.75 if debit[0] == "+" else -15.75
    assert read(url, 'SELECT "net amount" FROM t') == [(1234.5,), (amount,)]
    assert load(f"id;a\n1;{debit.replace('.', ',')}\n", "--decimal-comma") == ""
    assert read(url, "SELECT a FROM t") == [(amount,)]


def test_number_of_column_warnings_is_limited(load):
    names = ",".join(f"c{number}" for number in range(50))
    notes = load(f"{names}\n{','.join(['$1'] * 50)}\n").splitlines()
    assert len(notes) == 21
    assert "30 more columns" in notes[-1]


def test_constraint_error_is_shown_with_the_conversion_warnings(load):
    told = load("a\n1.1\n1.10\n", columns="a STRING UNIQUE", status=exit_status.FAILED)
    assert "line 3: UNIQUE" in told
    assert "zeros at the end" in told


def test_headers_match_columns_despite_case_blanks_and_underscores(load, url):
    text = "Order Date,Customer ID\n2024-03-05,17\n"
    assert load(text, columns="customer_id INTEGER, orderDate TEXT") == ""
    assert read(url, "SELECT * FROM t") == [(17, "2024-03-05")]


@pytest.mark.parametrize(
    ("text", "columns", "told"),
    [
        ("Given name,Town\nAnn,Rome\n", "first TEXT, city TEXT", "line 1 names no column"),
        ("Client No.,Day\n1,2024-03-05\n", "id INTEGER, at TEXT", "line 1 names no column"),
        ("# made on Monday, by Ann\nname,town\nBo,Rome\n", None, "--skip 1"),
        ("Sales, first quarter\nname,pieces\nBo,1\nCy,2\n", None, "'pieces' in line 2"),
        ("Ann,ann@mail.example\nBo,bo@mail.example\n", None, "became the names"),
        ("name,town\nBo,Rome\nname,town\nCy,Lund\n", None, "line 3 repeats the names"),
    ],
)
def test_first_line_that_may_be_header_or_data_gets_a_warning(load, text, columns, told):
    assert told in load(text, columns=columns)


def test_renamed_duplicate_headers_do_not_collide_with_other_headers():
    assert unique_names(["x", "x", "x_2"]) == ["x_1", "x_2_2", "x_2"]


@pytest.mark.parametrize(
    ("titles", "told"),
    [
        (["Low", '"Heroes', "Lodger", 'Monday 12"'], "lines 3 to 5 look like rows"),
        (["Low", '"Heroes"', 'Monday 12"'], "column 2 of line 3 has lost"),
        (['"two\nlines"', '"12"" single"'], None),
    ],
)
def test_ambiguous_quotation_marks_get_a_warning(load, url, titles, told):
    text = "id\ttitle\n" + "".join(f"1\t{title}\n" for title in titles)
    notes = load(text, name="t.tsv")
    if told is None:
        assert notes == ""
        return
    assert told in notes
    assert load(text, "--no-quotes", name="t.tsv") == ""
    assert read(url, "SELECT title FROM t") == list(zip(titles))


PEOPLE = [{"id": number, "name": "Ann; Lee"} for number in range(5000)]
OTHERS = {
    "is JSON,": json.dumps(PEOPLE),
    " JSON, not": json.dumps({"people": PEOPLE[:2]}, indent=2),
    "is JSON Lines": "\n".join(map(json.dumps, PEOPLE)),
    "is XML": '<?xml version="1.0"?>\n<people/>',
    "Markdown": "| id | name |\n| --- | --- |\n| 1 | Ann |\n",
}


@pytest.mark.parametrize("named", OTHERS)
def test_error_names_the_format_of_an_unsupported_file(load, run, url, named):
    text = OTHERS[named]
    told = [run("sql", url, text=text).stderr]
    for name, *options in (["t.json"], ["t.csv"], ["t.txt", "--separator", ","]):
        told.append(load(text, *options, name=name, status=exit_status.FAILED))
    assert [each for each in told if named not in each or len(each) > 300] == []


def test_json_within_values_is_loaded(load, url):
    load('{"a": 1}\t2\n', name="t.tsv", columns="a TEXT, b INTEGER")
    assert read(url, "SELECT * FROM t") == [('{"a": 1}', 2)]
    load('{"a": 1}\n{"a": 2}\n', "--separator", "tab", name="t.jsonl", columns="a TEXT")
    assert read(url, "SELECT sum(a ->> 'a') FROM t") == [(3,)]


def test_csv_or_sql_with_a_misleading_file_extension_gets_a_hint(load):
    text = "Release Date;name\n1 May;Ann\n"
    assert "--separator ';'" in load(text, name="t.txt", status=exit_status.FAILED)
    assert "is an SQL script" in load("CREATE TABLE t (a, b);\n", status=exit_status.FAILED)


def test_file_with_too_many_columns_is_refused(load):
    text = ",".join(f"gene{number}" for number in range(30_000))
    assert "30,000 columns" in load(f"{text}\n", status=exit_status.FAILED)


def read_all(path):
    rows = CsvFile(path).rows("check")
    while rows.take(1000, 1 << 20):
        pass


def test_memory_does_not_grow_with_the_file(tmp_path, monkeypatch):
    large, unclosed = tmp_path / "large.csv", tmp_path / "open.csv"
    large.write_text("id,body\n" + f"1,{'x' * 100_000}\n" * 300)
    unclosed.write_text('id,body\n1,"Ann\n' + f"1,{'x' * 1000}\n" * 30_000)
    monkeypatch.setattr(csv_file, "_MAX_OPEN_VALUE", 1 << 20)
    with allocates_less_than(25e6):
        read_all(large)
        with pytest.raises(click.ClickException, match=r"line 2: .* never closed"):
            read_all(unclosed)
