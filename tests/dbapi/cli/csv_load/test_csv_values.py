"""`dqlite-py load` stores what a CSV file means, or names the line that is ambiguous."""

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
def test_random_values_keep_their_meaning_or_are_named(run, url, tmp_path, declared, seed):
    chance = random.Random(f"{declared} {seed}")
    for number in range(10):
        kinds = chance.sample(KINDS, chance.choice([1, 1, 2]))
        texts = [chance.choices(kinds, [9, 1][: len(kinds)])[0](chance) for _ in range(30)]
        file = tmp_path / f"t{number}.csv"
        with file.open("w", encoding="utf-8", newline="") as out:
            csv.writer(out).writerows([("id", "a"), *enumerate(texts)])
        if declared:
            run("sql", url, f"CREATE TABLE t{number} (id INTEGER, a {declared})")

        done = run("load", url, file)
        told = re.search(r"column a has .*?\((.*?) in line (\d+)\)", done.stderr)
        if told:
            (row,) = (row for row in CsvFile(file).numbered_rows() if row.line == int(told[2]))
            assert told[1] == repr(row.values[1])
        if done.exit_code:
            assert told, done.stderr
            continue

        stored = [value for (value,) in read(url, f"SELECT a FROM t{number}")]
        for text, value in zip(texts, stored, strict=True):
            if isinstance(value, str):
                assert value == text
                assert declared in (None, "STRING", "TEXT")
            elif value is not None and not (told and declared == "REAL"):
                assert Decimal(text.lstrip("$")) in (Decimal(repr(value)), Decimal(value))


def table_of(values, separator=","):
    """A file with the columns id and a; `|` separates the `values` of a."""
    rows = [("id", "a"), *(("1", f'"{value}"') for value in values.split("|"))]
    return "".join(f"{separator.join(row)}\n" for row in rows)


def columns_of(declared):
    return None if declared is None else f"id INTEGER, a {declared}"


def stored(url):
    return [value for (value,) in read(url, "SELECT +a FROM t")]


UUID = "123E4567-e89b-12d3-a456-426614174000"
NOON = "2026-03-14 12:30:00.000000"


@pytest.mark.parametrize(
    ("values", "declared", "meant"),
    [
        ("1.234,50|15,75", "NUMERIC", [1234.5, 15.75]),
        ("1.234,50|15,75-|2.000|7", None, [1234.5, -15.75, 2000, 7]),
        ("1,234.50|(15.75)|2,000", None, [1234.5, -15.75, 2000]),
        ("1,234,067|12,34,567|5", None, [1234067, 1234567, 5]),
        ("12,50|3,75", None, [12.5, 3.75]),
        ("12.-|1'200.50|-3.--", None, [12, 1200.5, -3]),
        ("12,-|1.200,- EUR", None, [12, 1200]),
        (" $ 1,200.00 | $ -   ", None, [1200, 0]),
        ("1 234|12 500", None, [1234, 12500]),
        ("2461113.5", "DATETIME", [2461113.5]),
        ("2026-03-14 12:30|2026-03-14 9:30", "DATETIME", [NOON, NOON.replace("12", "09")]),
        ("3.677.472|126.949", None, [3677472, 126949]),
        ("1'234.50|\N{MINUS SIGN}9.99|+1.5", None, [1234.5, -9.99, 1.5]),
        ("1 234,5|2\u202f000|1,5E+03", None, [1234.5, 2000, 1500]),
        ("1 234|999", None, [1234, 999]),
        ("$1,234.50|-$3|($2.50)|$-1", None, [1234.5, -3, -2.5, -1]),
        ("3,50 \N{EURO SIGN}|12", "REAL", [3.5, 12]),
        ("1,234|5", "INTEGER", [1234, 5]),
        ("(15)|01|+2", "INTEGER", [-15, 1, 2]),
        ("\uff11\uff12|3", None, [12, 3]),
        ("+5|-3", None, [5, -3]),
        ("10|NA|n/a|-|\\N|NULL| ", None, [10, *[None] * 6]),
        ("1.5|NaN", "REAL", [1.5, None]),
        ("7|8.5|", "", [7, 8.5, None]),
        ("12.50|3|4.2", None, [12.5, 3, 4.2]),
        ("3.10|3.9|3.05", None, [3.1, 3.9, 3.05]),
        ("3.9|3.10", "REAL", [3.9, 3.1]),
        ("1.234|2.500", None, [1.234, 2.5]),
        ("3.14159265358979323846", "REAL", [3.141592653589793]),
        ("y|Off|NA", "BOOLEAN", [1, 0, None]),
        (UUID, "CHAR(32)", [UUID.lower().replace("-", "")]),
        ("\\x00ff|x'01'", "BLOB", [b"\0\xff", b"\1"]),
        ("01.02.2026|2026/3/14|NA", "DATE", ["2026-02-01", "2026-03-14", None]),
        ("01/02/2026|14/03/2026", "DATE", ["2026-02-01", "2026-03-14"]),
        ("01/02/2026|3/14/2026", "DATE", ["2026-01-02", "2026-03-14"]),
        ("14 Mar 2026|March 14, 2026|2026-03-14 00:00:00", "DATE", ["2026-03-14"] * 3),
        ("14.03.2026 12:30|3/14/2026 12:30 PM", "DATETIME", [NOON, NOON]),
        ("1700000000", "TIMESTAMP", [1700000000]),
    ],
)
def test_clear_spelling_is_stored_with_its_meaning(load, url, values, declared, meant):
    load(table_of(values), columns=columns_of(declared))
    assert stored(url) == meant


@pytest.mark.parametrize(
    ("values", "declared"),
    [
        ("01234|99999", None),
        ("+4930123456|+4940123456", None),
        ("+49|+1", None),
        ("552 100 554|552 100 555", None),
        ("192.168.100.101|192.168.100.102", None),
        ("Ann|Bo|7|NA", None),
        ("12|14|14a", None),
        ("1.2|1.3|1.2.1", None),
        ("1|2|3|X|Y", None),
        ("1,2,3|4,5|6", None),
        ("DR-1|CR7", None),
        ("1.5|1234567890123456789", None),
        ("14.03.2026|01/02/2026", None),
        ("3.1|3.10|007|1,5|NA", "TEXT"),
        ("$3.50|NA", "STRING"),
        ("(1,2)|(3,4)", "POINT"),
        ("01:30:00|1 day", "INTERVAL"),
        ("paid", "ENUM"),
        ("2026-03-14|2026-03-14 09:30:00|2026-03-14T00:00:00Z", "DATE"),
        ("[1,5)", "INT4RANGE"),
        ("2026-03-14|2026-03-14T09:30Z|2026-03-14 09:30:00.5", "DATETIME"),
    ],
)
def test_text_is_stored_as_it_is_written(load, url, values, declared):
    load(table_of(values), columns=columns_of(declared))
    assert stored(url) == values.split("|")


@pytest.mark.parametrize(
    ("values", "declared", "option", "meant"),
    [
        ("5|1,234", None, "--decimal-point", [5, 1234]),
        ("5|1,234", "REAL", "--decimal-comma", [5, 1.234]),
        ("5|1.234", "INTEGER", "--decimal-comma", [5, 1234]),
        ("$990|$15.000", None, "--decimal-comma", [990, 15000]),
        ("9 EUR|1.250 EUR", "NUMERIC", "--decimal-point", [9, 1.25]),
        ("5|1,2", None, "--decimal-comma", [5, 1.2]),
        ("7|10,25|3,10", None, "--type a=TEXT", ["7", "10,25", "3,10"]),
        ("|(1,2)", None, "--type a=TEXT", ["", "(1,2)"]),
        ("5|255,255,255", None, "--decimal-point", [5, 255255255]),
        ("0|255.255.255.255", None, "--type a=TEXT", ["0", "255.255.255.255"]),
        ("0|552 100 554", None, "--type a=NUMERIC", [0, 552100554]),
        ("1|paid", "UNSIGNED BIGINT(20)", "--null=paid", [1, None]),
        ("3.9|3.10", None, "--type a=TEXT", ["3.9", "3.10"]),
        ("3.9|3.10", None, "--type a=REAL", [3.9, 3.1]),
        ("20|(15)", None, "--type a=NUMERIC", [20, -15]),
        ("1.5|unknown", None, "--null=unknown", [1.5, None]),
        ("1.5|#DIV/0!", None, "--type a=TEXT", ["1.5", "#DIV/0!"]),
        ("1|unknown", "INTEGER", "--null=unknown", [1, None]),
        ("1|unknown", "INTEGER", "--type a=TEXT", [1, "unknown"]),
        ("1|12%", None, "--type a=TEXT", ["1", "12%"]),
        ("1|12 CR", "REAL", "--type a=TEXT", [1, "12 CR"]),
        ("$1|2 EUR", None, "--type a=TEXT", ["$1", "2 EUR"]),
        ("1,5|007", None, "--type a=NUMERIC", [1.5, 7]),
        ("17|07867", "STRING", "--type a=NUMERIC", [17, 7867]),
        ("1|89445001021983048261", "INTEGER", "--type a=REAL", [1, 8.944500102198305e19]),
        ("0|falsch", "BOOLEAN", "--type a=TEXT", [0, "falsch"]),
        ("|01/02/2026", "DATE", "--date-order dmy", [None, "2026-02-01"]),
        ("|01/02/2026", "DATE", "--date-order mdy", [None, "2026-01-02"]),
        ("14/03/2026|03/14/2026", "DATE", "--type a=TEXT", ["14/03/2026", "03/14/2026"]),
        ("|14.03.26", "DATE", "--type a=TEXT", [None, "14.03.26"]),
        ("|2026-02-29", "DATE", "--type a=TEXT", [None, "2026-02-29"]),
        ("|14.03.2026 09:30", "DATE", "--type a=TEXT", [None, "14.03.2026 09:30"]),
        ("5|None", "", "--type a=NUMERIC", [5, None]),
        ("|46095", "DATE", "--type a=NUMERIC", [None, 46095]),
    ],
)
def test_ambiguous_value_is_refused_with_its_line_and_the_option_that_decides(
    load, url, values, declared, option, meant
):
    text, columns = table_of(values), columns_of(declared)
    told = load(text, columns=columns, status=exit_status.FAILED)
    assert f"({values.split('|')[1]!r} in line 3)" in told
    assert option in told
    assert read(url, "SELECT * FROM t" if columns else "SELECT * FROM sqlite_master") == []

    load(text, *option.split(), columns=columns)
    assert stored(url) == meant


@pytest.mark.parametrize(
    ("text", "meant"),
    [
        ("b;a\n1,5;1.234\n2;950\n", 1234),
        ("b;a\n1,5;1.234 EUR\n", 1234),
        ('b,a\n1.5,"1,034"\n', 1034),
        ("b;a\n1,5;13.405\n", None),
        ("b;a\n1.1;1.234\n", None),
        ("b;a\n1.1;1,034\n", None),
        ("b;a\n1;1.234\n", None),
        ("b;c;a\n1,5;1.5;1.234\n", None),
        ('b,a\n"1,5",1.234\n', None),
        ('b,a\n1.5,"1,2"\n', None),
        ('b,a\n1.5,"101,102"\n', None),
    ],
)
def test_other_columns_decide_the_decimal_sign_if_they_agree(load, url, text, meant):
    if meant is None:
        assert "use --decimal-" in load(text, status=exit_status.FAILED)
    else:
        load(text)
        assert stored(url)[0] == meant


@pytest.mark.parametrize(
    ("values", "option"),
    [
        ("1.234|12.50", "--decimal-comma"),
        ("1,234|1,5", "--decimal-point"),
        ("5|1,2", "--decimal-point"),
    ],
)
def test_value_that_contradicts_the_given_decimal_sign_is_refused(load, values, option):
    assert "in line 3" in load(table_of(values), option, status=exit_status.FAILED)


def test_date_order_is_taken_from_the_option_or_from_other_columns(load, url):
    load("a,b\n01/02/2026,14/02/2026\n", columns="a DATE, b DATE")
    assert stored(url) == ["2026-02-01"]
    load("a\n03.04.2026\n", "--date-order", "mdy", columns="a DATE")
    assert stored(url) == ["2026-03-04"]


def test_value_late_in_the_file_decides_for_its_whole_column(load, url):
    load(table_of("|".join(["1.200"] * 12_000 + ["0,5"]), ";"))
    assert read(url, "SELECT sum(a) FROM t") == [(14_400_000.5,)]


def test_column_without_a_type_that_holds_texts_gets_more_texts(run, url, tmp_path):
    run("sql", url, "CREATE TABLE t (id, a); INSERT INTO t VALUES (1, '7')")
    (tmp_path / "t.csv").write_text(table_of("8"))
    run("load", url, tmp_path / "t.csv")
    assert read(url, "SELECT * FROM t") == [(1, "7"), (1, "8")]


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
    ("check", "value"),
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
def test_boolean_column_keeps_words_if_its_check_names_them(load, url, check, value):
    told = load("a,b\nno,f\n", columns=f"a TEXT, b BOOLEAN {check}")
    assert ("its CHECK names them" in told) == (value == "f")
    assert read(url, "SELECT +b FROM t") == [(value,)]


def test_error_repairs_words_that_a_boolean_column_already_holds(run, url, tmp_path):
    run("sql", url, "CREATE TABLE t (b BOOLEAN); INSERT INTO t VALUES ('T'), ('no '), ('maybe')")
    path = tmp_path / "t.csv"
    path.write_text("b\nt\n")
    _, repair = run("load", url, path).stderr.split("convert the table with: ")
    run("sql", url, repair)
    assert run("load", url, path).stderr == ""
    assert read(url, "SELECT +b FROM t") == [(1,), (0,), ("maybe",), (1,)]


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


def test_leading_zeros_late_in_a_text_column_are_refused(load):
    text = "a\n" + "".join(f"x{number}\n" for number in range(5000)) + "007\n"
    assert "('007' in line 5002)" in load(text, columns="a STRING", status=exit_status.FAILED)


def test_number_of_column_warnings_is_limited(load):
    names = ",".join(f"c{number}" for number in range(50))
    notes = load(f"{names}\n{','.join(['$1'] * 50)}\n").splitlines()
    assert len(notes) == 21
    assert "30 more columns" in notes[-1]


def test_constraint_error_is_shown_with_the_conversion_warnings(load):
    told = load("a\n7\n007\n", columns="a INT UNIQUE", status=exit_status.FAILED)
    assert "line 3: UNIQUE" in told
    assert "stores them as numbers" in told


def test_headers_match_columns_despite_case_blanks_and_underscores(load, url):
    text = "Order Date,Customer ID\n2024-03-05,17\n"
    assert load(text, columns="customer_id INTEGER, orderDate TEXT") == ""
    assert read(url, "SELECT * FROM t") == [(17, "2024-03-05")]


@pytest.mark.parametrize(
    ("text", "columns", "option", "count"),
    [
        ("Given name,Town\nAnn,Rome\n", "first TEXT, city TEXT", "--header", 1),
        ("Bo,Lund\nAnn,Rome\n", "first TEXT, city TEXT", "--no-header", 2),
        ("Client No.,Day\n1,2024-03-05\n", "id INTEGER, at TEXT", "--header", 1),
        ("# made on Monday, by Ann\nname,town\nBo,Rome\n", None, "--skip 1", 1),
        ("Sales, first quarter\nname,pieces\nBo,1\nCy,2\n", None, "--skip 1", 2),
        ("Ann,ann@mail.example\nBo,bo@mail.example\n", None, "--no-header", 2),
        ("rent,2000\nfood,350\n", None, "--no-header", 2),
        ("Ann,1915,1990\nBo,1922,2001\n", None, "--no-header", 2),
        ("city,\nAl,unknown\nBo,5\nCy,7\n", None, "--header --null unknown", 3),
        ("Al,,\n\nBo,30,Rome\n", "name TEXT, age INT, city TEXT", "--no-header", 2),
        ("name,city\nAl,Rome\n\nname,x,y\na,1,2\nb,3,4\n", None, "--skip 3", 2),
        ("en,de\nhouse,Haus\nen,de\n", "en TEXT, de TEXT", "--header", 2),
        ("name,1,2\nBo,5,3\n", None, "--header", 1),
        ("name,town\nBo,Rome\nname,town\nCy,Lund\n", None, "--header", 3),
    ],
)
def test_line_that_may_be_header_or_data_is_refused(load, url, text, columns, option, count):
    assert option.split()[0] in load(text, columns=columns, status=exit_status.FAILED)
    load(text, *option.split(), columns=columns)
    assert read(url, "SELECT count(*) FROM t") == [(count,)]


@pytest.mark.parametrize("columns", [None, "name TEXT, price INTEGER"])
@pytest.mark.parametrize(
    "text",
    [
        "Prices of May\n\nname;price\nAnn;3\nBo;4\n",
        "Prices, of May;\n;\nname;price\nAnn;3\nBo;4\n",
        "# exported\n# on Monday\nname,price\nAnn,3\nBo,4\n",
        "Account;DE89\n\nname;price;\nAnn;3;\nBo;4;\n",
        ",\nname,price\nAnn,3\nBo,4\n",
        "name,price\nAnn,3\nname,price\nBo,4\n",
        "name,price\nAnn,3\nBo,4\nTotal,7\n",
        "name,price\nAnn,3\nBo,4\nTotal Result,7\n",
    ],
)
def test_titles_totals_and_repeated_headers_are_left_out(load, url, text, columns):
    load(text, columns=columns)
    assert read(url, "SELECT name, price FROM t") == [("Ann", 3), ("Bo", 4)]


def test_nothing_is_taken_for_a_title_below_the_skipped_lines(load, url):
    load("a,b\nAl,\n,\nBo,30\n", "--skip", 1, columns="a TEXT, b INTEGER")
    assert stored(url) == ["Al", "Bo"]


@pytest.mark.parametrize("header", ["land,2019,2020", "land,x,2026-03-14", "# of rooms,size,x"])
def test_header_may_have_values_that_are_unlike_their_columns(load, url, header):
    assert load(f"{header}\nDE,5,6\n") == ""
    assert read(url, "SELECT * FROM t") == [("DE", 5, 6)]


@pytest.mark.parametrize(
    "text",
    [
        "company,a\nShell,3\nBP,4\nTotal,5\n",
        "id,a\n1,min\n2,max\n3,sum\n",
        "id,company,a\n1,Shell,380.5\n2,BP,240.1\n3,Total,263.3\n",
        "id,kind,a\n5,net,0\n6,tax,1\n7,total,1\n",
    ],
)
def test_row_that_is_called_total_stays_if_it_has_a_key_or_no_sum(load, url, text):
    assert load(text) == ""
    assert len(stored(url)) == 3


def test_total_is_named_and_can_be_kept(load, url):
    text = "region,a\nN,10\nS,20\nTotal,30\nSource: us,\n"
    assert "line 4 is left out as a total; to keep it, use --no-totals" in load(text)
    assert stored(url) == [10, 20, None]
    assert load(text, "--no-totals") == ""
    assert stored(url) == [10, 20, 30, None]


@pytest.mark.parametrize(
    "text",
    [
        "payee,a,price\nShell,1,20.10\nEsso,2,31.70\nTotal,3,44.35\n",
        "payee,a,note\nShell,1,x\nEsso,2,y\nTotal,3,z\n",
        "region,a\nN,1\nSubtotal,1\nE,2\nTotal,3\n",
    ],
)
def test_row_that_may_be_a_total_is_refused(load, url, text):
    lines = text.count("\n")
    assert f"line {lines}: it may be a total" in load(text, status=exit_status.FAILED)
    load(text, "--totals")
    assert stored(url) == [1, 2]
    load(text, "--no-totals")
    assert len(stored(url)) == lines - 1


def test_title_above_a_table_of_words_needs_an_empty_row(load, url):
    load("Towns,\n,\nname,a\nAnn,Rome\n")
    assert stored(url) == ["Rome"]
    assert "--skip" in load("Towns,\nname,a\nAnn,Rome\n", status=exit_status.FAILED)


def test_contradicting_options_are_refused(load):
    assert "not both" in load("a\n1\n", "--header", "--no-header", status=exit_status.USAGE)


def test_quoted_address_with_a_comma_is_not_taken_for_two_rows(load, url):
    assert load('id,a\n1,"Via Po 1\nRome, Italy"\n') == ""
    assert stored(url) == ["Via Po 1\nRome, Italy"]
    assert "--no-quotes" in load('id,a\n1,"Heroes\n2,Monday 12"\n', status=exit_status.FAILED)


def test_renamed_duplicate_headers_do_not_collide_with_other_headers():
    assert unique_names(["x", "x", "x_2"]) == ["x_1", "x_2_2", "x_2"]


@pytest.mark.parametrize(
    ("titles", "told"),
    [
        (["Low", '"Heroes', "Lodger", 'Monday 12"'], "lines 3 to 5 look like rows"),
        (["Low", '"Heroes"', 'Monday 12"'], "column 2 of line 3 would lose"),
        (['"two\nlines"', '"12"" single"'], None),
    ],
)
def test_ambiguous_quotation_marks_are_refused(load, url, titles, told):
    text = "id\ttitle\n" + "".join(f"1\t{title}\n" for title in titles)
    notes = load(text, name="t.tsv", status=exit_status.FAILED if told else exit_status.DONE)
    if told is None:
        assert notes == ""
        return
    assert told in notes
    assert load(text, "--quotes", name="t.tsv") == ""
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


UNIFORM = "n, at /* UTC */ /* uniform */ DATETIME"


def test_a_uniform_column_gets_each_time_in_utc(load, url):
    times = [
        "2026-03-14T08:00:00",
        "2026-03-14T08:00Z",
        "2026-03-14 10:00:00+02",
        "14.03.2026 8:00",
    ]
    times += ["2026-03-14 03:00:00.0000001 -0500", "2026-03-14 08:00:00 UTC"]
    assert not load("n,at\n" + "".join(f"1,{each}\n" for each in times), columns=UNIFORM)
    assert read(url, "SELECT +at FROM t") == [("2026-03-14 08:00:00.000000",)] * len(times)
    load("n,at\n1,2026-03-14\n2,\n", columns=UNIFORM)
    assert read(url, "SELECT +at FROM t") == [("2026-03-14 00:00:00.000000",), (None,)]


@pytest.mark.parametrize(
    "value", ["1773475200", "2026-02-30T08:00Z", "2026-03-14 08:00+99", "soon"]
)
def test_a_uniform_column_refuses_what_its_type_cannot_read(load, value):
    said = load(f"n,at\n1,{value}\n", columns=UNIFORM, status=exit_status.FAILED)
    assert f"{value!r} in line 2" in said


def test_a_time_of_day_is_stored_as_sqlalchemy_reads_it(load, url):
    load("n,at\n1,9:30\n2,9:30:15 PM\n3,\n", columns="n, at TIME")
    assert read(url, "SELECT at FROM t") == [("09:30:00.000000",), ("21:30:15.000000",), (None,)]
    load("n,at\n1,09:30:00\n", columns="n, at TIME")
    assert read(url, "SELECT at FROM t") == [("09:30:00",)]
    said = load("n,at\n1,25:30\n", columns="n, at TIME", status=exit_status.FAILED)
    assert "--type at=TEXT" in said


@pytest.mark.parametrize(("other", "empty"), [("a" * 32, None), ("a name", "")])
def test_an_empty_uuid_is_null(load, url, other, empty):
    load(f"n,key\n1,\n2,{other}\n", columns="n, key CHAR(32)")
    assert read(url, "SELECT key FROM t") == [(empty,), (other,)]


def test_an_empty_value_that_an_enum_cannot_read_gets_a_note(load):
    assert "--null ''" in load("n,state\n1,\n", columns="n, state VARCHAR(4)")
    assert not load("n,state\n1,\n", "--null", "", columns="n, state VARCHAR(4)")


@pytest.mark.parametrize("options", [(), ("--no-header",)])
def test_a_row_without_values_takes_no_key(load, url, options):
    rows = ",\n1,Ada\n,\n , \n2,Ben\n,\n"
    text = rows if options else f"id,name\n{rows}"
    assert not load(text, *options, columns="id INTEGER PRIMARY KEY, name TEXT NOT NULL")
    assert read(url, "SELECT * FROM t") == [(1, "Ada"), (2, "Ben")]


@pytest.mark.parametrize(("last", "kind"), [("", "BOOLEAN"), ("maybe", "TEXT")])
def test_a_new_column_of_only_true_and_false_is_boolean(load, url, last, kind):
    load("n,paid\n" + "1,true\n2,FALSE\n" * 1000 + f"3,{last}\n")
    assert read(url, "SELECT type FROM pragma_table_info('t') WHERE name = 'paid'") == [(kind,)]
    paid = read(url, "SELECT count(*) FROM t WHERE paid")
    assert paid == [(1000 if kind == "BOOLEAN" else 0,)]
