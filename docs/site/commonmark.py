"""MkDocs hooks that make the pages look as they do on a git host.

The pages are CommonMark. MkDocs' parser needs four spaces for each level of a list, and a blank
line before an item that follows a block. Any remaining difference in structure fails the build.
"""

from __future__ import annotations

import logging
import re
from collections import Counter

from markdown_it import MarkdownIt
from mkdocs.structure.pages import Page

PARSER = MarkdownIt().enable("table")
MARKER = re.compile(r" *([*+-]|\d+\.) +")
STRUCTURE = re.compile(r"<(ol|ul|li|pre|table|td|h\d|img|strong|em)[ >]")
log = logging.getLogger("mkdocs.hooks.commonmark")


def on_page_markdown(markdown: str, page: Page, **_: object) -> str:
    """Indent and separate list items for MkDocs' parser."""
    page.meta["structure"] = Counter(STRUCTURE.findall(PARSER.render(markdown)))
    source = markdown.split("\n")
    lines = source.copy()
    for token in PARSER.parse(markdown):
        if token.type != "list_item_open" or token.map is None:
            continue
        first, end = token.map
        marker = MARKER.match(source[first])
        padding = " " * (4 - len(marker[0].lstrip())) if marker else ""
        for number in range(first + 1, end):
            if source[number]:
                lines[number] = padding + lines[number]
        if "" in source[first:end]:
            lines[end - 1] += "\n"
    return "\n".join(lines)


def on_page_content(html: str, page: Page, **_: object) -> str:
    """Compare the two parsers, and unescape the bars in the code of tables."""
    wanted, found = page.meta["structure"], Counter(STRUCTURE.findall(html))
    if differing := sorted((wanted - found) | (found - wanted)):
        log.warning("%s differs from CommonMark in its tags %s", page.file.src_uri, differing)
    return re.sub(r"<td.*</td>", lambda cell: cell[0].replace("\\|", "|"), html)
