"""Takes the code blocks out of the guides, for the tests that type them."""

import re
import subprocess
import textwrap

from tests.support.programs import report_absence
from tests.support.releases import RELEASES
from tests.support.repo import ROOT


def printed(option, output):
    """Return the last value that a command has printed after a word, for the next one."""
    return re.findall(rf"{option} ([0-9a-f]+)\b", output)[-1]


def blocks(heading, language="", *, page=None):
    """Return the code blocks of one section, with its subsections.

    The section is in `page` of docs/howto/, or else in the one runbook that has this heading.
    """
    paths = [ROOT / "docs" / "howto" / page] if page else (ROOT / "docs" / "runbooks").glob("*.md")
    texts = [path.read_text(encoding="utf-8") for path in paths]
    (text,) = [text for text in texts if page or f"\n## {heading}\n" in text]
    return _blocks_in(text, heading, language)


def released_blocks(heading, page, *, directory="howto"):
    """Return the commands of a section of the guides of 0.7.0, which must keep working."""
    name = f"{RELEASES['0.7.0'].commit}:docs/{directory}/{page}"
    shown = subprocess.run(["git", "show", name], cwd=ROOT, capture_output=True, check=False)
    if shown.returncode:
        report_absence("the repository's history")
    return _blocks_in(shown.stdout.decode(), heading, "")


def _blocks_in(text, heading, language):
    section = text.split(f"\n## {heading}\n")[1].split("\n## ")[0] if heading else text
    found = re.findall(r"^ *```(\w*)\n(.*?)^ *```$", section, re.DOTALL | re.MULTILINE)
    return [textwrap.dedent(block) for kind, block in found if kind == language]
