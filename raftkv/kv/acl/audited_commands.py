"""Finds audited commands inside transactions and scripts.

A transaction or script can flush or swap databases, and the audit trail must record that just like
a standalone command. No other audited command can be nested.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from raftkv.kv.catalog.key_specs import CONDITION_ARGS, name_of, transaction_parts
from raftkv.kv.catalog.table import ROWS

NESTABLE_AUDITED: Final = frozenset(
    row.name.encode()
    for row in ROWS
    if "audited" in row.traits and "outside" not in row.traits and row.logged
)
# A request without any of these arguments cannot contain an audited command: a quick filter.
_NAMES: Final = frozenset(name.rpartition(b"|")[2] for name in NESTABLE_AUDITED)
_NAME_BYTES_MAX: Final = max(map(len, _NAMES))


class AuditedScriptCommand(list[bytes]):
    """An audited command that a script executed; it is queued with the script's Pub/Sub messages.

    Attributes:
        asker: The replica's handle for the client that awaits the script's reply.
    """

    __slots__ = ("asker",)

    def __init__(self, words: Sequence[bytes], asker: object) -> None:
        super().__init__(words)
        self.asker = asker


class NestedAuditedCommand(NamedTuple):
    """An audited command inside a KV EXEC or KV TXN.

    Attributes:
        words: The command's arguments.
        branch: In KV TXN, 1 for the success branch and 0 for the failure branch; None in KV EXEC.
    """

    words: Sequence[bytes]
    branch: int | None


def nested_audited_commands(words: Sequence[bytes]) -> list[NestedAuditedCommand]:
    """Return the audited commands in a client's KV EXEC or KV TXN request."""
    if not any(len(word) <= _NAME_BYTES_MAX and word.upper() in _NAMES for word in words):
        return []
    name = name_of(words)
    if name not in CONDITION_ARGS:
        return []
    branches = transaction_parts(name, words).branches
    return [
        NestedAuditedCommand(words[command], branch)
        for branch, commands in zip((1, 0) if len(branches) > 1 else (None,), branches, strict=True)
        for command in commands
        if name_of(words[command]) in NESTABLE_AUDITED
    ]
