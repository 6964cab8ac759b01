"""A hook of MkDocs: the search lists the guides before the pages that few readers look for."""

from __future__ import annotations

from mkdocs.structure.pages import Page

#: Sections of the menu. The API has a heading for each method, and headings weigh the most.
_BEHIND = {"API", "Contributors"}
_WEIGHT = 0.01
_REFERENCE_WEIGHT = 0.5  #: the reference has the details of what the guide and the topics teach


def on_page_markdown(markdown: str, page: Page, **_: object) -> str:
    """Set the page's weight in the search."""
    is_changelog = page.file.name == "changelog"
    sections = {section.title for section in page.ancestors}
    if is_changelog or sections & _BEHIND:
        page.meta["search"] = {"boost": _WEIGHT}
    elif "Reference" in sections:
        page.meta["search"] = {"boost": _REFERENCE_WEIGHT}
    return markdown
