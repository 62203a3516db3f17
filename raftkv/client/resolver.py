"""Where the names of nodes lead: looked up in threads of their own, and remembered.

A lookup may take seconds, or hang, and cannot be ended. So nobody waits for one beyond his
own time: it goes on, and whoever asks next finds what it brought. What was found once is
used until something newer is known, which is looked for after a while and after a
connection that failed. Addresses that are numbers need none of this.

Both clients share `NAMES`. Like the rest of what they share it takes no lock.
"""

from __future__ import annotations

import socket
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple

from raftkv.client.protocol import split_address
from raftkv.client.threads import begin_anew_in_forks, start_thread

# What was found is looked up again after so long, beside its use.
FRESH_S: Final = 30.0
# For so long a name that nobody has is not looked up again.
REFUSED_S: Final = 0.5

Resolver = Callable[..., list[tuple[Any, ...]]]


class Place(NamedTuple):
    """Where to connect to.

    Attributes:
        family: For the socket.
        address: For its `connect`.
    """

    family: int
    address: tuple[Any, ...]


class _Search:
    """A lookup that is under way, unless it has ended."""

    has_ended = False


class _Name:
    """What is known of one name."""

    def __init__(self) -> None:
        self.found: list[tuple[Any, ...]] = []
        self.error: OSError | None = None
        self.looked_s = float("-inf")
        self.waiting: deque[Callable[[], object]] = deque()
        self.search = _Search()
        self.search.has_ended = True


class Names:
    """Remembers where names lead.

    Attributes:
        resolve: Looks up a name; takes and returns what `socket.getaddrinfo` does.
    """

    def __init__(self, resolve: Resolver = socket.getaddrinfo) -> None:
        self.resolve = resolve
        self.begin()
        begin_anew_in_forks(self)

    def begin(self) -> None:
        """Know nothing: the lookups of a parent process do not go on in its child."""
        self._names: dict[str, _Name] = {}

    def places(self, address: str, tell: Callable[[], object]) -> list[Place]:
        """Return where an address leads; nothing while that is being looked up.

        Args:
            address: `host:port`.
            tell: Called, in any thread, as soon as there is something to ask again for.

        Raises:
            OSError: Nobody has the name.
        """
        host, port = split_address(address)
        with suppress(OSError):
            return _places(_numeric(host), port)
        name = self._names.setdefault(host, _Name())
        age_s = time.monotonic() - name.looked_s
        if name.error is not None and not name.found and age_s < REFUSED_S:
            raise type(name.error)(*name.error.args)
        if not name.found:
            name.waiting.append(tell)
        if age_s >= (FRESH_S if name.found else 0.0) and name.search.has_ended:
            search = _Search()
            start_thread(partial(self._search, host, name, search), f"raftkv name {host}")
            name.search = search
        return _places(name.found, port)

    def doubt(self, address: str) -> None:
        """Look a name up again at its next use: where it led nobody answers."""
        name = self._names.get(split_address(address)[0])
        if name is not None:
            name.looked_s = float("-inf")

    def _search(self, host: str, name: _Name, search: _Search) -> None:
        try:
            name.found = self.resolve(host, None, type=socket.SOCK_STREAM) or name.found
            name.error = None
        except (OSError, UnicodeError) as error:
            name.error = error if isinstance(error, OSError) else OSError(str(error))
        name.looked_s = time.monotonic()
        search.has_ended = True
        with suppress(IndexError):
            while True:
                name.waiting.popleft()()


def _numeric(host: str) -> list[tuple[Any, ...]]:
    return socket.getaddrinfo(
        host, None, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST
    )  # fmt: skip


def _places(found: list[tuple[Any, ...]], port: int) -> list[Place]:
    return [Place(family, (where[0], port, *where[2:])) for family, *_, where in found]


NAMES: Final = Names()
