"""The documentation as `make docs` has built it, in a real browser (`make browser`)."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.support.browser import browser

SITE = Path(__file__).resolve().parents[2] / "build" / "site"
TOO_WIDE = """[...document.querySelectorAll('article table')]
    .filter((each) => each.scrollWidth > each.closest('article').clientWidth + 1).length"""
TYPE = """((words, box = document.querySelector('.md-search__input')) => {
    box.focus();
    box.value = words;
    for (const name of ['focus', 'keyup']) box.dispatchEvent(new Event(name));
})"""
FOUND = "[...document.querySelectorAll('.md-search-result__item > a')].map((each) => each.pathname)"


@pytest.fixture(scope="module")
def pages() -> dict[Path, str]:
    found = {page: page.read_text(encoding="utf-8") for page in sorted(SITE.rglob("*.html"))}
    assert found, "run `make docs`"
    return found


@pytest.mark.parametrize(
    "method",
    [
        "dqlite_dbapi.Connection.execute",
        "dqlite_dbapi.Connection.close",
        "dqlite_dbapi.Cursor.fetchall",
        "dqlite_dbapi.Client.health",
        "dqlite_dbapi.ConnectionPool.connection",
        "dqlite_dbapi.aio.AsyncConnection.execute",
        "dqlite_node.App.ready",
        "dqlite_node.Node.start",
    ],
)
def test_api_reference_has_an_entry_for_each_key_method(pages, method):
    assert any(f'id="{method}"' in text for text in pages.values())


def test_no_page_needs_the_internet(pages):
    loaded = re.compile(r'<(?:script|img|link)[^>]+(?:src|href)="(?:https?:)?//|class="mermaid"')
    assert [page.name for page, text in pages.items() if loaded.search(text)] == []


def test_search_ranks_the_right_page_among_the_first_two(pages, tmp_path):
    questions = {
        "point-in-time": "go-back",
        "continuous backup": "continuous-backup",
        "production checklist": "go-live",
        "how do I add a column": "change-tables",  # little words
        "dropping columns": "change-tables",  # endings
        "restore from backup": "backup",  # before the API's `restore`
        "client_context": "dqlite_node",  # a name that no guide has
    }
    with browser(tmp_path) as tab:
        tab.open((SITE / "index.html").as_uri())
        for words, page in questions.items():
            tab.value("document.querySelector('.md-search-result__list').replaceChildren(); 0")
            tab.wait_for(f"{TYPE}({words!r}) || {FOUND}.length")
            assert page in [Path(each).stem for each in tab.value(FOUND)[:2]], words


def test_tables_do_not_overflow_on_wide_or_narrow_screens(pages, tmp_path):
    too_wide = []
    with browser(tmp_path) as tab:
        tab.call("Network.enable")
        tab.call("Network.setBlockedURLs", urls=["*search*"])  # its index takes seconds to build
        for page in (page for page, text in pages.items() if "<table" in text):
            tab.open(page.as_uri())
            for width in (1400, 500):
                tab.look(width, 900, "light")
                tab.value("dispatchEvent(new Event('resize'))")
                if tab.value(TOO_WIDE):
                    too_wide.append((page.name, width))
    assert too_wide == []
