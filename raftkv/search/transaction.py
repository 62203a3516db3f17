"""A transaction that reads indexes. It is never logged, and all its commands see one revision."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from raftkv.errors import CommandError
from raftkv.kv.catalog.opcodes import ErrorReply
from raftkv.kv.store import KvStore
from raftkv.seams import Failure
from raftkv.search.reply import Allowance, ReplyMemory
from raftkv.search.requests import Postponed, Request
from raftkv.types import EncodedReply


class Transaction:
    """Collects the results of its searches among those of its other reads.

    Attributes:
        requests: Its searches.
        first_requests: The first search for each name of an index.
    """

    def __init__(
        self,
        whole: Request,
        searches: dict[int, Request],
        read: Callable[[KvStore], object],
        memory: ReplyMemory,
    ) -> None:
        """Combine searches, which are given by their position among the commands.

        Args:
            whole: Receives the result, and may be withdrawn.
            searches: They get callbacks of this transaction.
            read: Returns the result of EXEC, with a placeholder for each search.
            memory: Counts the replies of the searches that have ended.
        """
        self.requests = [*searches.values()]
        self.first_requests = {one.name: one for one in reversed(self.requests)}
        self._whole, self._read = whole, read
        self._memory = Allowance(memory, whole.reader.user_name)
        self._results: list[object] = []
        self._missing, self._has_ended = len(searches), False
        for position, request in searches.items():
            request.finish, request.is_abandoned = partial(self._take, position), self._is_over
            request.is_pinned = True

    def begin(self, store: KvStore) -> list[Request]:
        """Execute the other reads, and return the searches that must now see the same state."""
        withdraw = self._whole.withdraw
        if withdraw is not None and withdraw(store):
            self._release()
            return []
        try:
            self._whole.reader.check_user(store)
            result = self._read(store)
        except CommandError as error:
            result = ErrorReply(error.message)
        if type(result) is list and self.requests:
            self._results = result
            return self.requests
        self._end(result)
        return []

    def _is_over(self) -> bool:
        return self._has_ended or self._whole.is_abandoned()

    def _take(self, position: int, result: object) -> None:
        if self._has_ended:
            return
        if isinstance(result, (Postponed, Failure)):
            self._end(result)
            return
        try:
            self._memory.take(sum(map(len, result)) if isinstance(result, EncodedReply) else 0)
        except CommandError as error:
            result = ErrorReply(error.message)
        self._results[position] = result
        self._missing -= 1
        if not self._missing:
            self._end(self._results)

    def _end(self, result: object) -> None:
        self._release()
        self._whole.finish(result)

    def _release(self) -> None:
        # The searches refer back to this transaction.
        self._has_ended, self.requests, self.first_requests, self._results = True, [], {}, []
        self._memory.close()
