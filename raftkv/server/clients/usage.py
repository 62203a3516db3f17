"""How much one client has sent and received, for CLIENT LIST, RAFT TOP and the throttle."""

from __future__ import annotations

from typing import Final

# Assumed size of a client's requests until it has sent some.
_REQUEST_BYTES_MIN: Final = 24
_SCRIPT_COMMANDS: Final = (b"eval", b"fcall")  # the beginnings of their names


class ClientUsage:
    """The totals of one connection, and what they suggest about its next requests.

    Attributes:
        opened_second: Clock second at which it connected.
        active_second: Clock second of the last input.
        last_command: Command name of the latest request.
        trunk_reads: For a trunk, how often input has arrived. Its streams count the bytes.
    """

    __slots__ = (
        "active_second",
        "bytes_received",
        "bytes_sent",
        "last_command",
        "opened_second",
        "request_count",
        "trunk_reads",
    )

    def __init__(self, seconds: int) -> None:
        self.opened_second = self.active_second = seconds
        self.bytes_received = self.bytes_sent = self.request_count = self.trunk_reads = 0
        self.last_command = b"NULL"

    @property
    def request_bytes(self) -> int:
        """Average size of the requests so far."""
        return max(_REQUEST_BYTES_MIN, self.bytes_received // (self.request_count or 1))

    @property
    def runs_scripts(self) -> bool:
        """Whether the latest request was a script."""
        return self.last_command.lower().startswith(_SCRIPT_COMMANDS)
