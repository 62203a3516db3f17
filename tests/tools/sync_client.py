"""Generates the blocking client from the asyncio client.

    python -m tests.tools.sync_client

Converts each module of raftkv/client/_async into raftkv/client/_sync, and formats it with ruff.
tests/house/test_sync_client.py fails if the result is out of date. The modules in `BY_HAND`, which
handle sockets and waiting, are written separately for each client.

A source line that begins with `# sync:` is for the blocking client only.
"""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from tests.support.repo import ROOT

SOURCE = ROOT / "raftkv" / "client" / "_async"
TARGET = ROOT / "raftkv" / "client" / "_sync"
BY_HAND = {"__init__.py", "connection.py", "waiting.py"}

NOTE = "# Made from client/_async/{name} by `python -m tests.tools.sync_client`: change it there.\n"

# Generic types that wrap the result of an awaited function.
WRAPPERS = ("Coroutine[Any, Any, ", "Awaitable[")
# Phrases about tasks and event loops, and their equivalents for threads.
PHRASES = {
    "A watch for asyncio: an asynchronous iterator over": "A watch for threads: an iterator over",
    "the asyncio client": "the blocking client",
    "The asyncio client": "The blocking client",
    "an asyncio client": "a blocking client",
    "                It may be asynchronous.\n": "",
    "    aclose = close\n\n": "",
    "class _Writable:": "class _Writable(MutableMapping[str, Any]):",
    "an `Async": "a `",
    "An `Async": "A `",
}
WORDS = {
    r"\basync (def|with|for)\b": r"\1",
    r"\bawait ": "",
    r"\b__a(enter|exit|iter)__\b": r"__\1__",
    r"\b__anext__\b": "__next__",
    r"\bStopAsyncIteration\b": "StopIteration",
    r"\bAsync(?=[A-Z])": "",
    r"\b_async\b": "_sync",
    r"\btask(s?)\b": r"thread\1",
    r"^( *)# sync: ?": r"\1",
}


def converted(source: str) -> str:
    """Return a module's source with the async constructs removed."""
    for wrapper in WRAPPERS:
        source = _unwrapped(source, wrapper)
    for phrase, replacement in PHRASES.items():
        source = source.replace(phrase, replacement)
    for pattern, replacement in WORDS.items():
        source = re.sub(pattern, replacement, source, flags=re.MULTILINE)
    return source


def _unwrapped(source: str, wrapper: str) -> str:
    """Replace a generic wrapper type with the type that it wraps."""
    while (start := source.find(wrapper)) >= 0:
        end = first = start + len(wrapper)
        depth = 1
        while depth:
            depth += {"[": 1, "]": -1}.get(source[end], 0)
            end += 1
        source = source[:start] + source[first : end - 1] + source[end:]
    return source


def _ruff(text: str, *arguments: str) -> str:
    command = [sys.executable, "-m", "ruff", *arguments, "--stdin-filename", str(TARGET / "x.py")]
    done = subprocess.run(
        [*command, "-"], input=text, capture_output=True, text=True, check=True, cwd=ROOT
    )
    return done.stdout


def modules() -> Iterator[tuple[Path, str]]:
    """Yield each generated module with its expected source."""
    for path in sorted(SOURCE.glob("*.py")):
        if path.name not in BY_HAND:
            text = NOTE.format(name=path.name) + converted(path.read_text(encoding="utf-8"))
            fixes = ("check", "--fix", "--unsafe-fixes", "--select", "F401,I001,UP028", "--quiet")
            yield TARGET / path.name, _ruff(_ruff(text, *fixes), "format")


if __name__ == "__main__":
    for module, wanted in modules():
        module.write_text(wanted, encoding="utf-8")
