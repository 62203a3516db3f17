"""Takes the code blocks out of the guides, for the tests that type them."""

import re
import textwrap

from tests.support.repo import ROOT


def printed(option, output):
    """Return the last value that a command has printed after a word, for the next one."""
    return re.findall(rf"{option} ([0-9a-f]+)\b", output)[-1]


def blocks(heading, language="", *, page="operate.md"):
    """Return the code blocks of one section of a page in docs/howto/, with its subsections."""
    text = (ROOT / "docs" / "howto" / page).read_text(encoding="utf-8")
    section = text.split(f"\n## {heading}\n")[1].split("\n## ")[0] if heading else text
    found = re.findall(r"^ *```(\w*)\n(.*?)^ *```$", section, re.DOTALL | re.MULTILINE)
    return [textwrap.dedent(block) for kind, block in found if kind == language]
