"""Per-key FIFO queues of blocked clients.

`WaitList` owns only the order and the deadlines; `blocked_clients` inspects the keys and serves the
waiters. A waiter keeps its position while its attempt is in flight, so after an empty attempt it is
still ahead of later clients.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import Protocol

from sortedcontainers import SortedList

from raftkv.system.fair_share import Budget


class KeyWaiter(Protocol):
    """One client's wait for any of several keys.

    Attributes:
        keys: The awaited keys.
        type_name: The awaited type, as TYPE reports it.
        deadline_ms: Clock time at which the wait times out; 0 for never.
        number: Position in arrival order; 0 while not in a list.
        tried: The key that an attempt in flight pops from.
        size: Memory held, in bytes.
        user: Whose share of the budgets it counts towards.
    """

    keys: tuple[bytes, ...]
    type_name: str
    deadline_ms: int
    number: int
    tried: bytes | None
    size: int
    user: bytes

    @property
    def is_absent(self) -> bool:
        """Whether its client may be dead. It keeps its position, but is not served."""
        ...


class WaitList[W: KeyWaiter]:
    """All blocked clients of one node, queued per key.

    Attributes:
        key_budget: For the keys of all waiters.
        memory_budget: For their requests.
    """

    def __init__(self, keys_max: int, bytes_max: int) -> None:
        """Set the limits on the total number of keys and the size of one user's waiters."""
        self.key_budget: Budget[bytes] = Budget("blocked keys", keys_max)
        self.memory_budget: Budget[bytes] = Budget(
            "memory for blocked commands", 2 * bytes_max, user_max=bytes_max
        )
        self._number = 0
        self._waiters: dict[int, W] = {}
        self._by_key: dict[bytes, dict[int, W]] = {}
        self._by_type: dict[tuple[bytes, str], int] = {}
        self._deadlines: SortedList[tuple[int, int]] = SortedList()

    def __len__(self) -> int:
        return len(self._waiters)

    def __iter__(self) -> Iterator[W]:
        """Iterate in arrival order over a copy, so the list may change meanwhile."""
        return iter(list(self._waiters.values()))

    @property
    def keys(self) -> Collection[bytes]:
        """A live view of the keys that clients are blocked on."""
        return self._by_key

    def add(self, waiter: W) -> bool:
        """Append a waiter; one that is already listed keeps its position.

        Returns:
            False, with nothing changed, if a limit would be exceeded.
        """
        if waiter.number:
            return True
        keys = dict.fromkeys(waiter.keys)
        if not self.key_budget.admits(waiter.user, len(keys)):
            return False
        if not self.memory_budget.admits(waiter.user, waiter.size):
            return False
        self.key_budget.add(waiter.user, len(keys))
        self.memory_budget.add(waiter.user, waiter.size)
        self._number += 1
        number = waiter.number = self._number
        self._waiters[number] = waiter
        for key in keys:
            self._by_key.setdefault(key, {})[number] = waiter
            awaited = (key, waiter.type_name)
            self._by_type[awaited] = self._by_type.get(awaited, 0) + 1
        if waiter.deadline_ms:
            self._deadlines.add((waiter.deadline_ms, number))
        return True

    def remove(self, waiter: W) -> None:
        """Remove a waiter if it is listed."""
        number, waiter.number = waiter.number, 0
        if self._waiters.pop(number, None) is None:
            return
        keys = dict.fromkeys(waiter.keys)
        self.key_budget.add(waiter.user, -len(keys))
        self.memory_budget.add(waiter.user, -waiter.size)
        for key in keys:
            others = self._by_key[key]
            del others[number]
            if not others:
                del self._by_key[key]
            awaited = (key, waiter.type_name)
            if count := self._by_type.pop(awaited) - 1:
                self._by_type[awaited] = count
        if waiter.deadline_ms:
            self._deadlines.remove((waiter.deadline_ms, number))

    def await_any(self, keys: Iterable[bytes], type_name: str) -> bool:
        """Whether any client is blocked on one of the keys, waiting for a value of this type."""
        return any((key, type_name) in self._by_type for key in keys)

    def first(self, key: bytes, type_name: str, count: int) -> list[W]:
        """Return the waiters that may attempt to pop from a key now.

        Args:
            key: A non-empty key.
            type_name: The key's type.
            count: Number of elements; each attempt in flight reserves one.

        Returns:
            Waiters without an attempt in flight, longest wait first.
        """
        chosen: list[W] = []
        for waiter in self._by_key.get(key, {}).values():
            if count <= 0:
                break
            if waiter.tried == key:
                count -= 1
            elif waiter.tried is None and waiter.type_name == type_name and not waiter.is_absent:
                chosen.append(waiter)
                count -= 1
        return chosen

    def due(self, now_ms: int) -> list[W]:
        """Return the waiters whose deadline has passed, earliest first."""
        return [
            self._waiters[number] for _, number in self._deadlines.irange(None, (now_ms + 1, 0))
        ]
