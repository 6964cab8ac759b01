"""Any text stays text in a terminal, in a command for a shell, and in a log."""

from __future__ import annotations

import logging
import os
import re
import shlex
import subprocess
import unicodedata
from contextlib import closing
from pathlib import Path, PurePosixPath, PureWindowsPath

import pytest
from hypothesis import given
from hypothesis import strategies as st

import dqlite_dbapi
from dqlite_dbapi.util.escaping import file_uri, printable, shell_words
from dqlite_node.data.directory.contents import damage_hint
from tests.support.texts import odd_texts
from tests.test_architecture import ROOT

pytestmark = pytest.mark.slow


@given(st.text(st.characters(exclude_categories=())))
def test_printable_escapes_controls_and_keeps_other_characters(text):
    shown = printable(text)
    assert not {"Cc", "Cs", "Zl", "Zp"} & set(map(unicodedata.category, shown))
    assert not {"RLO", "LRO", "RLI", "PDF"} & set(map(unicodedata.bidirectional, shown))
    assert [each for each in shown if not each.isascii() and each.isprintable()] == [
        each for each in text if not each.isascii() and each.isprintable()
    ]


def test_quoted_words_round_trip_through_bash():
    words = [*odd_texts(300), os.fsdecode(b"caf\xe9")]
    line = shell_words("printf", "%s\\0", *words)
    assert printable(line) == line
    done = subprocess.run(["bash", "-c", line], capture_output=True, check=True)
    assert done.stdout.split(b"\0")[:-1] == list(map(os.fsencode, words))


def test_path_in_a_hint_is_quoted_and_cannot_look_like_an_option():
    assert shell_words(Path("-a"), "-a") == "./-a -a"
    command = damage_hint("My Shop/member").split("`")[1]
    assert shlex.split(command)[-1] == "My Shop/member"


def test_slow_statement_is_logged_on_one_line(cluster, database, caplog):
    texts = [text.replace("`", "") for text in odd_texts(20)]
    with closing(dqlite_dbapi.connect(cluster.addresses, database, slow_query=0)) as connection:
        caplog.set_level(logging.WARNING, "dqlite_dbapi.statements")
        for text in texts:
            connection.execute(f"SELECT NULL AS `\n{text}`").fetchall()
    lines = [each for each in caplog.messages if "SELECT NULL" in each]
    assert [line.partition(" s: ")[2] for line in lines] == [
        printable(f"SELECT NULL AS `\n{text}`") for text in texts
    ]


def test_all_modules_use_the_escaping_logger():
    plain = re.compile(r"""logging\.getLogger\(["']""")
    folders = ("dqlite_dbapi", "sqlalchemy_dqlite", "native/dqlite_node")
    files = [file for folder in folders for file in (ROOT / folder).rglob("*.py")]
    assert [file for file in files if plain.search(file.read_text("utf-8"))] == [], "use get_logger"


@pytest.mark.parametrize(
    ("path", "uri"),
    [
        (PurePosixPath("/a b/c?%.db"), "file:///a%20b/c%3F%25.db"),
        (PureWindowsPath(r"C:\a\#.db"), "file:///C:/a/%23.db"),
        (PureWindowsPath(r"\\server\share\a.db"), "file:////server/share/a.db"),
    ],
)
def test_a_path_as_a_uri_has_no_host_and_no_query(path, uri):
    assert file_uri(path) == uri
