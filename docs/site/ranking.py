"""A hook of MkDocs: the search lists the guides before the pages that few readers look for."""

from __future__ import annotations

from mkdocs.structure.pages import Page

#: Sections of the menu. The API has a heading for each method, and headings weigh the most.
_BEHIND = {"API", "Contributors"}
_WEIGHT = 0.01


def on_page_markdown(markdown: str, page: Page, **_: object) -> str:
    """Set the page's weight in the search."""
    is_changelog = page.file.name == "changelog"
    if is_changelog or any(section.title in _BEHIND for section in page.ancestors):
        page.meta["search"] = {"boost": _WEIGHT}
    return markdown
