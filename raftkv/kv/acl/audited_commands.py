"""Acts that the audit trail tells of, where they are inside of something else.

A transaction or a script may empty a database, or swap two. Whoever looks for the act in the log of
a node has to find it, whichever way it took. All other audited commands stand alone.

Pure. Callers: the command table and the audit trail of the server, `lua.calls`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from raftkv.kv.catalog.key_specs import CONDITION_WORDS, name_of, transaction_parts
from raftkv.kv.catalog.table import ROWS

ACTS: Final = frozenset(
    row.name.encode()
    for row in ROWS
    if "audited" in row.traits and "outside" not in row.traits and row.logged
)
# By these words a request is recognized that may hold one; no longer word is looked at.
_WORDS: Final = frozenset(name.rpartition(b"|")[2] for name in ACTS)
_WORD_BYTES_MAX: Final = max(map(len, _WORDS))


class ScriptAct(list[bytes]):
    """The words of what a script has done, among the messages that it has published.

    Attributes:
        asker: Who waits for the answer of the script, as the replica knows him.
    """

    __slots__ = ("asker",)

    def __init__(self, words: Sequence[bytes], asker: object) -> None:
        """Take the words that the script gave."""
        super().__init__(words)
        self.asker = asker


class ActInside(NamedTuple):
    """One in a KV EXEC or KV TXN.

    Attributes:
        words: Its request.
        branch: Of KV TXN: 1 for when all compares hold, 0 for otherwise; None in KV EXEC.
    """

    words: Sequence[bytes]
    branch: int | None


def acts_inside(words: Sequence[bytes]) -> list[ActInside]:
    """Return the acts in a KV EXEC or KV TXN as a client writes it."""
    if not any(len(word) <= _WORD_BYTES_MAX and word.upper() in _WORDS for word in words):
        return []
    name = name_of(words)
    if name not in CONDITION_WORDS:
        return []
    branches = transaction_parts(name, words).branches
    return [
        ActInside(words[command], branch)
        for branch, commands in zip((1, 0) if len(branches) > 1 else (None,), branches, strict=True)
        for command in commands
        if name_of(words[command]) in ACTS
    ]
