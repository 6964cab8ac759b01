"""CSV files by `dqlite-py load`; the shell's `.import` uses the same function."""

from __future__ import annotations

import os
import signal
import sys
from contextlib import closing, suppress

import click
import pexpect
import pytest

import dqlite_dbapi
from dqlite_dbapi.cli import exit_status
from dqlite_dbapi.cli.csv_load.loader import import_csv
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


def read(url, sql):
    with closing(dqlite_dbapi.connect(url)) as connection:
        return connection.execute(sql).fetchall()


def test_new_table_gets_its_column_names_from_the_first_line(run, url, tmp_path):
    file = tmp_path / "people.csv"
    file.write_text('name,age,height,zip\n"Ann, B.",41,1.7,01234\nBo,,2,99999\n', encoding="utf-8")
    for _ in range(2):
        done = run("load", url, file)
        assert done.exit_code == 0, done.stderr
        file.write_text("Cy,5,1,00001\n", encoding="utf-8")
    assert read(url, "SELECT * FROM people") == [
        ("Ann, B.", 41, 1.7, "01234"),
        ("Bo", None, 2.0, "99999"),
        ("Cy", 5, 1.0, "00001"),
    ]


def test_a_header_says_which_columns_the_values_are_for(run, url, tmp_path):
    file = tmp_path / "people.csv"
    for text in ("name,Öre\nAnn,41\n", "öre,Name\n2,Bo\n", "name\nCy\n"):
        file.write_text(text, encoding="utf-8")
        done = run("load", url, file)
        assert done.exit_code == exit_status.DONE, done.stderr
    for text in ("name,size\nDi,3\n", "name,name\nDi,Di\n", "Di\n"):
        file.write_text(text, encoding="utf-8")
        assert run("load", url, file).exit_code == exit_status.FAILED
    assert read(url, "SELECT name, Öre FROM people") == [("Ann", 41), ("Bo", 2), ("Cy", None)]


def test_empty_field_is_an_empty_string_in_text_columns_and_null_in_others(run, url, tmp_path):
    run("sql", url, "CREATE TABLE town (id INT, name VARCHAR(20) NOT NULL, size)")
    file = tmp_path / "town.csv"
    file.write_text("1,,\n", encoding="utf-8")
    assert run("load", url, file).exit_code == exit_status.DONE
    assert read(url, "SELECT * FROM town") == [(1, "", None)]


def test_overwrite_flag_is_refused_for_csv_files(run, url, tmp_path):
    file = tmp_path / "people.csv"
    file.write_text("name\nAnn\n", encoding="utf-8")
    assert run("load", url, file, "--overwrite").exit_code == exit_status.USAGE


def test_long_value_is_loaded_and_invalid_utf8_is_refused(run, url, tmp_path):
    file = tmp_path / "word.csv"
    file.write_text("word\n" + "x" * 200_000 + "\n", encoding="utf-8")
    done = run("load", url, file)
    assert done.exit_code == exit_status.DONE, done.stderr
    file.write_bytes("word\nM\u00fcller\n".encode("latin-1"))
    done = run("load", url, file)
    assert done.exit_code == exit_status.FAILED
    assert str(file) in done.stderr
    assert read(url, "SELECT length(word) FROM word") == [(200_000,)]


def test_exported_nulls_are_loaded_back_beside_a_value(run, url, tmp_path):
    rows = [(None, 1), (2, None)]
    query = "SELECT NULL AS a, 1 AS b UNION ALL SELECT 2, NULL UNION ALL SELECT NULL, NULL"
    file = tmp_path / "copy.csv"
    file.write_bytes(run("sql", url, query, "--format", "csv").stdout_bytes)
    for options in ([], [], ["--skip", 1]):  # into a new table, and into one that is there
        assert run("load", url, file, *options).exit_code == exit_status.DONE
        assert read(url, "SELECT * FROM copy") == rows
        run("sql", url, "DELETE FROM copy")


def test_exported_blobs_are_loaded_back_unchanged(run, books, tmp_path):
    file = tmp_path / "copy.csv"
    file.write_bytes(run("sql", books, "SELECT * FROM book", "--format", "csv").stdout_bytes)
    for _ in range(2):  # into a new table, and into one that is there
        assert run("load", books, file).exit_code == exit_status.DONE
        assert read(books, "SELECT * FROM copy") == read(books, "SELECT * FROM book")
        run("sql", books, "DELETE FROM copy")


def test_large_file_is_loaded_completely(run, url, tmp_path):
    file = tmp_path / "many.csv"
    file.write_text("n\n" + "".join(f"{n}\n" for n in range(25_000)), encoding="utf-8")
    assert run("load", url, file).exit_code == 0
    assert read(url, "SELECT count(*), sum(n) FROM many") == [(25_000, 312_487_500)]


def test_row_with_too_few_values_fails_with_its_line_number(run, url, tmp_path):
    file = tmp_path / "short.csv"
    file.write_text("a,b\n1,2\n3\n", encoding="utf-8")
    done = run("load", url, file)
    assert done.exit_code == 1
    assert "line 3" in done.stderr


def test_the_url_comes_from_the_environment(run, books, monkeypatch):
    monkeypatch.setenv("DQLITE_URL", books)
    done = run("sql", "SELECT title FROM book WHERE id = 1")
    assert done.exit_code == 0, done.stderr
    assert "Momo" in done.stdout


SHOP = [("name", "price", "city"), ("Ann", "3", "Köln"), ("Bo", "35", "Malmö")]


def saved(separator, encoding="utf-8", end="\n", first=""):
    """The same table as another program saves it."""
    return (first + end.join(map(separator.join, SHOP)) + end).encode(encoding)


@pytest.mark.parametrize(
    "data",
    [
        saved(";", end="\r\n"),
        saved("\t"),
        saved("|"),
        saved(", "),
        saved(",", end="\r"),
        saved(";", "utf-8-sig", "\r\n"),
        saved(";", first="sep=;\r\n", end="\r\n"),
        saved(",") + b"\n   \n",
        saved(";", first="  \n") + b"Cy;7;Lund,Rome\n",
        saved(",", end=",\n").replace(b"city,", b"city", 1),
        saved(";", first='"sep=;"\n') + "\u2028;1;\u2028,\n".encode(),
    ],
)
def test_separator_and_line_ends_are_detected(run, url, tmp_path, data):
    file = tmp_path / "shop.csv"
    file.write_bytes(data)
    done = run("load", url, file)
    assert done.exit_code == exit_status.DONE, done.stderr
    assert read(url, "SELECT name, price, city FROM shop LIMIT 2") == [
        ("Ann", 3, "Köln"),
        ("Bo", 35, "Malmö"),
    ]


def test_utf16_is_refused_with_the_flag_that_loads_it(run, url, tmp_path):
    file = tmp_path / "shop.csv"
    file.write_bytes(saved("\t", "utf-16", "\r\n"))
    refused = run("load", url, file)
    assert refused.exit_code == exit_status.FAILED
    assert "is in UTF-16" in refused.stderr
    assert "--encoding utf-16" in refused.stderr

    done = run("load", url, file, "--encoding", "utf-16")
    assert done.exit_code == exit_status.DONE, done.stderr
    assert read(url, "SELECT name, city FROM shop LIMIT 1") == [("Ann", "Köln")]


def test_options_set_separator_encoding_decimal_sign_and_column_type(run, url, tmp_path):
    file = tmp_path / "price.txt"
    file.write_bytes("name;price,EUR\nMüller;3,50\n".encode("cp1252"))
    words = ("--separator", ";", "--encoding", "cp1252", "--decimal-comma", "--type", "name=CHAR")
    done = run("load", url, file, *words)
    assert done.exit_code == exit_status.DONE, done.stderr
    assert read(url, 'SELECT name, "price,EUR" FROM price') == [("Müller", 3.5)]
    assert read(url, "SELECT type FROM pragma_table_info('price')") == [("CHAR",), ("REAL",)]


@pytest.mark.parametrize(
    ("text", "named"),
    [
        ('id,size\n1,2\n2,"6 inch\n3,4\n', "line 3: a quotation mark"),
        ('id,size\n1,2\n2,"Red" wine\n3,4\n', "line 3: there is text after"),
        ('id,size\n1,"say \\"yes\\" now"\n', "line 2: there is text after"),
        ("name;price,EUR\nAnn;3,50\n", "--separator"),
        ("Prices of May\n\nname;city\nAnn;Rome\nBo;Lund\n", "column names"),
        ("Prices of May,,\nname,job,city\nAnn,cook,Rome\n", "title"),
        ("```\nname\tprice\nAnn\t3\nBo\t4\n```\n", "line 5: 1 values instead of 2"),
        ("a,b\n1,2\n3\n", "line 3: 1 values instead of 2"),
        ("From;1 May\nname;price;city\nAnn;3;Rome\n", "--skip 1"),
        ("a,b\n1,2\n3,\0\n", "NUL character in line 3"),
        ("a,b\n1,M\u00fcller\n", "is not in UTF-8: it has the byte 0xfc at offset 7"),
    ],
)
def test_malformed_file_fails_and_creates_no_table(run, url, tmp_path, text, named):
    file = tmp_path / "size.csv"
    file.write_bytes(text.encode("latin-1"))
    done = run("load", url, file)
    assert done.exit_code == exit_status.FAILED
    assert named in done.stderr
    assert len(done.stderr.splitlines()) == 1
    assert read(url, "SELECT name FROM sqlite_master") == []


VALUES = {
    "INTEGER": ["0", "-5", "1234567890123456789", "-9223372036854775808"],
    "REAL": ["1.75", "-0.5", "0.30000000000000004", "1e-05", "1.5E+10"],
    "TEXT": [
        *("9223372036854775808", "89445001021983048261", "12e4567", "01234", "-0", "+49", "1.5.1"),
        *("3.14159265358979323846", "1_000", "\u0661\u0662", "0x1f", "1e999"),
    ],
}


def test_inferred_column_types_preserve_each_value(run, url, tmp_path):
    file = tmp_path / "value.csv"
    for kind, values in VALUES.items():
        for value in values:
            file.write_text(f"a,b\n{value},-\n,x\n", encoding="utf-8")
            assert run("load", url, file).exit_code == exit_status.DONE
            (found, dash), _ = read(url, "SELECT a, b FROM value")
            assert read(url, "SELECT type FROM pragma_table_info('value')")[0] == (kind,), value
            assert dash == "-"
            assert (float(found) == float(value)) if kind == "REAL" else (str(found) == value)
            run("sql", url, "DROP TABLE value")


def test_a_placeholder_for_missing_values_changes_no_type(run, url, tmp_path):
    file = tmp_path / "age.csv"
    text = "name,age,none\nAnn,41,\nBo,-,\nBo,\\N,\nCy,1234567890123456,\n"
    file.write_text(text, encoding="utf-8")
    assert run("load", url, file).exit_code == exit_status.DONE
    ages = [(41,), (None,), (None,), (1234567890123456,)]
    assert read(url, "SELECT age FROM age") == ages
    file.write_text("name,age,none\nDi,-,01234\n", encoding="utf-8")
    assert run("load", url, file, "--null", "-").exit_code == exit_status.DONE
    assert read(url, "SELECT age, none FROM age WHERE name = 'Di'") == [(None, "01234")]


def test_no_quotes_flag_keeps_quotation_marks_in_values(run, url, tmp_path):
    """As in the tables of IMDb and GeoNames, and those that mysql prints."""
    file = tmp_path / "title.tsv"
    names = ['"Weird Al" Yankovic', '12" single', '"Heroes"', '"open']
    text = "".join(f"{number}\t{name}\n" for number, name in enumerate(names))
    file.write_text(f"id\tname\n{text}", encoding="utf-8")
    assert "--no-quotes" in run("load", url, file).stderr
    assert run("load", url, file, "--no-quotes").exit_code == exit_status.DONE
    assert read(url, "SELECT name FROM title") == [(name,) for name in names]


def test_decimal_comma_flag_reads_points_as_thousands_separators(run, url, tmp_path):
    """As spreadsheets and banks write them where the decimal sign is a comma."""
    file = tmp_path / "city.csv"
    rows = ["1.234,56;126.949;52.5201;192.168.100.101", "-2.000;3.677.472;13.405;192.168.100.102"]
    file.write_text("\n".join(["debt;people;place;host", *rows, "7,5;9;1;"]), encoding="utf-8")
    for _ in range(2):  # into a new table, and into one that is there
        assert run("load", url, file, "--decimal-comma").exit_code == exit_status.DONE
        assert read(url, "SELECT * FROM city") == [
            (1234.56, 126949, 52.5201, "192.168.100.101"),
            (-2000, 3677472, 13.405, "192.168.100.102"),
            (7.5, 9, 1, ""),
        ]
        run("sql", url, "DELETE FROM city")


def test_short_rows_are_padded_on_request(run, url, tmp_path):
    file = tmp_path / "count.csv"
    file.write_text("day;north;south;note\n1;2;3;shut\n2;4;5\n\n3;6\n4\n", encoding="utf-8")
    refused = run("load", url, file)
    assert refused.exit_code == exit_status.FAILED
    assert "--pad" in refused.stderr
    done = run("load", url, file, "--pad")
    assert done.exit_code == exit_status.DONE, done.stderr
    rows = [(1, 2, 3, "shut"), (2, 4, 5, ""), (3, 6, None, ""), (4, None, None, "")]
    assert read(url, "SELECT * FROM count") == rows
    file.write_text("day;north\n1\n2;3;4\n", encoding="utf-8")
    assert "3 values instead of 2" in run("load", url, file, "--pad").stderr


@pytest.mark.parametrize("separator", [",", ";", "\t"])
def test_the_separator_is_found_if_all_rows_are_short(run, url, tmp_path, separator):
    file = tmp_path / "count.csv"
    file.write_text("a,b,c\n1,2\n3,4\n5\n".replace(",", separator), encoding="utf-8")
    assert "--pad" in run("load", url, file).stderr
    assert run("load", url, file, "--pad").exit_code == exit_status.DONE
    assert read(url, "SELECT a, b FROM count") == [(1, 2), (3, 4), (5, None)]


def test_decimal_comma_flag_reads_blanks_and_trailing_signs_in_numbers(run, url, tmp_path):
    """As in French spreadsheets, and in tables that SAP exports."""
    file = tmp_path / "account.csv"
    rows = ["1 234,56; 7;552 100 554", "-2\u202f000,5;12;552 100 555", " 1.500,00-;  9;"]
    file.write_text("\n".join(["debt;count;company", *rows]), encoding="utf-8")
    assert run("load", url, file, "--decimal-comma").exit_code == exit_status.DONE
    assert read(url, "SELECT * FROM account") == [
        (1234.56, 7, "552 100 554"),
        (-2000.5, 12, "552 100 555"),
        (-1500, 9, ""),
    ]


def test_column_that_the_table_lacks_is_reported(run, url, tmp_path):
    run("sql", url, "CREATE TABLE people (name TEXT, age INTEGER)")
    file = tmp_path / "people.csv"
    file.write_text("name,age,city\nBo,5,Rome\n", encoding="utf-8")
    assert "people has no column city" in run("load", url, file).stderr


def test_flags_skip_leading_lines_and_name_the_table(run, url, tmp_path):
    """As banks write them."""
    file = tmp_path / "export 2026-05.csv"
    file.write_text("Account;DE89\n\nday;amount\n1 May;5\n", encoding="utf-8")
    done = run("load", url, file, "--skip", 2, "--table", "booking")
    assert done.stdout == "booking: 1 rows\n"
    assert read(url, "SELECT day, amount FROM booking") == [("1 May", 5)]


def test_file_that_grows_during_the_load_fails_and_can_be_loaded_again(url, tmp_path):
    file = tmp_path / "log.csv"
    file.write_text("n,text\n1,a\n2,ab", encoding="utf-8")

    def grow(_done, _total, title):
        if title.startswith("load") and "abc" not in file.read_text(encoding="utf-8"):
            file.write_text("n,text\n1,a\n2,abc\n", encoding="utf-8")

    options = dqlite_dbapi.parse_options(url)
    with pytest.raises(click.ClickException, match="has changed"):
        import_csv(options, file, "log", report=grow)
    assert import_csv(options, file, "log").rows == 2
    assert read(url, "SELECT text FROM log") == [("a",), ("abc",)]


def test_type_flag_for_an_existing_column_is_refused_if_the_column_would_change_values(
    run, url, tmp_path
):
    run("sql", url, "CREATE TABLE town (zip INTEGER, name TEXT)")
    file = tmp_path / "town.csv"
    file.write_text("zip,name\n01234,Bonn\n", encoding="utf-8")
    done = run("load", url, file, "--type", "Zip=TEXT", "--type", "name=text")
    assert done.exit_code == exit_status.FAILED
    assert "its type INTEGER would change ('01234' in line 2)" in done.stderr
    assert "town has no column city" in run("load", url, file, "--type", "city=TEXT").stderr


def test_header_with_duplicate_and_empty_names_is_loaded(run, url, tmp_path):
    file = tmp_path / "survey.csv"
    for rows in (1, 2):
        file.write_text("id,Other,other,,\n1,a,b,,\n", encoding="utf-8")
        done = run("load", url, file)
        assert done.exit_code == exit_status.DONE, done.stderr
        assert read(url, "SELECT count(Other_2), count(other_3), count(id) FROM survey") == [
            (rows,) * 3
        ]


def test_failed_load_resumes_after_the_file_is_corrected(run, url, tmp_path):
    """The member refuses a row behind the first batches."""
    file = tmp_path / "item.csv"
    lines = [f"{n},item {n}\n" for n in range(25_000)]
    file.write_text("id,name\n" + "".join(lines[:-2]) + "7,twice\n", encoding="utf-8")
    run("sql", url, "CREATE TABLE item (id INTEGER PRIMARY KEY, name TEXT)")
    done = run("load", url, file)
    assert done.exit_code == exit_status.FAILED
    assert "line 25000: UNIQUE" in done.stderr
    assert "20000 rows" in done.stderr
    changed = "id,name\n" + "".join(lines).replace("item 5\n", "item five\n")
    file.write_text(changed, encoding="utf-8")
    assert "--no-resume" in run("load", url, file).stderr
    file.write_text("id,name\n" + "".join(lines), encoding="utf-8")
    done = run("load", url, file)
    assert done.exit_code == exit_status.DONE, done.stderr
    assert read(url, "SELECT count(*), sum(id) FROM item") == [(25_000, 312_487_500)]
    assert read(url, "SELECT name FROM sqlite_master") == [("item",)]


@pytest.fixture
def items(tmp_path):
    """A file of two batches."""
    file = tmp_path / "item.csv"
    lines = "".join(f"{n},item {n}\n" for n in range(12_000))
    file.write_text(f"id,name\n{lines}", encoding="utf-8")
    return file


def test_load_begun_by_an_earlier_release_resumes(run, url, items):
    """The record is the one that release f636ce9 leaves after the first batch."""
    left = """
        CREATE TABLE item (id INTEGER, name TEXT);
        WITH RECURSIVE c(n) AS (SELECT 0 UNION ALL SELECT n + 1 FROM c LIMIT 10000)
        INSERT INTO item SELECT n, 'item ' || n FROM c;
        CREATE TABLE dqlite_csv_load (target TEXT, file TEXT, rows INTEGER NOT NULL,
            digest TEXT NOT NULL, PRIMARY KEY (target, file)) WITHOUT ROWID;
        INSERT INTO dqlite_csv_load
        VALUES ('item', 'item.csv', 10000, '9dcad8746859b0bf2bdc76bd9ee07724')"""
    run("sql", url, left)
    assert "10000 of them before an interruption" in run("load", url, items).output
    assert read(url, "SELECT count(*), count(DISTINCT id) FROM item") == [(12_000, 12_000)]


@pytest.mark.parametrize(
    "mishaps", [["answer"], ["request"], ["request", "answer", "answer"]], ids="-".join
)
def test_a_batch_whose_commit_is_lost_is_inserted_once(run, proxy, database, items, mishaps):
    url = f"dqlite://{proxy.address}/{database}"
    proxy.mishaps[:] = mishaps
    done = run("load", url, items)
    assert (done.exit_code, proxy.mishaps) == (exit_status.DONE, []), done.stderr
    assert read(url, "SELECT count(*), count(DISTINCT id) FROM item") == [(12_000, 12_000)]
    assert read(url, "SELECT name FROM sqlite_master") == [("item",)]


def test_load_stops_when_a_concurrent_load_of_the_file_overtakes_it(url, items):
    options, others = dqlite_dbapi.parse_options(url), []

    def overtake(_done, _total, title):
        if title.startswith("load") and not others and read(url, "SELECT 1 FROM item LIMIT 1"):
            others.append(import_csv(options, items, "item"))

    with pytest.raises(click.ClickException, match=r"another load of item\.csv"):
        import_csv(options, items, "item", report=overtake)
    assert read(url, "SELECT count(*), count(DISTINCT id) FROM item") == [(12_000, 12_000)]


def test_failed_load_starts_over_if_its_rows_were_deleted(run, url, tmp_path):
    file = tmp_path / "item.csv"
    text = "id\n" + "".join(f"{n}\n" for n in range(12_000))
    run("sql", url, "CREATE TABLE item (id INTEGER CHECK (id <> 11000))")
    file.write_text(text, encoding="utf-8")
    assert run("load", url, file).exit_code == exit_status.FAILED
    run("sql", url, "DELETE FROM item")
    file.write_text(text.replace("11000\n", ""), encoding="utf-8")
    assert run("load", url, file).exit_code == exit_status.DONE
    assert read(url, "SELECT count(*) FROM item") == [(11_999,)]


def test_batches_of_long_texts_are_limited_by_size(run, url, tmp_path):
    file = tmp_path / "page.csv"
    body = "word " * 100_000
    file.write_text("n,body\n" + f"1,{body}\n" * 7 + "2,\n", encoding="utf-8")
    run("sql", url, "CREATE TABLE page (n INTEGER CHECK (n = 1), body)")
    done = run("load", url, file)
    assert done.exit_code == exit_status.FAILED
    assert read(url, "SELECT count(*) FROM page") == [(6,)]


def test_load_resumes_after_ctrl_c(run, url, tmp_path):
    file = tmp_path / "many.csv"
    rows = 60_000
    file.write_text(
        "n,name\n" + "".join(f"{n},{'x' * 60}\n" for n in range(rows)), encoding="utf-8"
    )
    command = ["-m", "dqlite_dbapi", "load", url, str(file)]
    with closing(
        pexpect.spawn(sys.executable, command, dimensions=(24, 100), timeout=60)
    ) as screen:
        screen.expect(r"\d\.\d/\d\.\d MB")  # the progress

        def has_begun():
            with suppress(dqlite_dbapi.Error):
                return read(url, "SELECT count(*) FROM many")[0][0] > 0

        wait_until(has_begun)
        os.kill(screen.pid, signal.SIGINT)
        screen.expect(pexpect.EOF)
    assert screen.exitstatus == exit_status.INTERRUPTED
    assert 0 < read(url, "SELECT count(*) FROM many")[0][0] < rows
    assert run("load", url, file).exit_code == exit_status.DONE
    assert read(url, "SELECT count(*), count(DISTINCT n) FROM many") == [(rows, rows)]
