"""Parses the TOML of configs and profiles, and names the usual causes of a syntax error."""

from __future__ import annotations

import re
import tomllib
from typing import Any, Final

from raftkv.system.text_files import BYTE_ORDER_MARK, LINE_END

# The quotes and spaces that word processors and web pages put into text.
_PASTED: Final = re.compile("[\u00a0\u2000-\u200b\u2018-\u201f\u202f]")
_BARE_QUANTITY: Final = re.compile(r"[=\[,] *([0-9][0-9_.]* ?[A-Za-z]+)\b")


def parse_toml(text: str) -> dict[str, Any]:
    """Parse a document with any line ends.

    Raises:
        ValueError: It is invalid. The message is worded to follow the file's name.
    """
    lines = LINE_END.split(text)
    try:
        return tomllib.loads("\n".join(lines))
    except (tomllib.TOMLDecodeError, RecursionError) as error:
        place = re.search(r"at line (\d+)", str(error))
        # An open quote is noticed only at the end of the document.
        suspect = lines[int(place[1]) - 1] if place else text
        raise ValueError(f"is not valid TOML: {error}{_advice(suspect)}") from None


def _advice(text: str) -> str:
    if _PASTED.search(text):
        return "; replace typographic quotes and no-break spaces"
    if BYTE_ORDER_MARK in text:
        return "; remove the byte order mark inside the text"
    found = _BARE_QUANTITY.search(text)
    return f'; write "{found[1]}" in quotes' if found else ""
