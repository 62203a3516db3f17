"""Splits requests that do not fit into one log entry, and joins their results.

Invariant: no other client's command follows the first part of a request in its entry. A follower
that has lost the reply to a forward takes the results after the forward's marker for its own
(`server.forwarding.forward_recovery`), and notices a split only because the entry ends too soon.
"""

from __future__ import annotations

from collections.abc import Sequence

from raftkv.kv.lua.dry_run import NOTHING_SPENT, Spent
from raftkv.replica.writes.chunked_proposals import WriteRun, asker_of
from raftkv.seams import Completion, Failure, PartialCompletion


class SplitRun:
    """Collects the results of a client's commands that were split across several log entries.

    A `PartialCompletion` gets each part's results at once, so a later failure does not affect them.

    Attributes:
        spent: What its dry runs have used so far, without the replies that were sent.
    """

    __slots__ = (
        "_failure",
        "_results",
        "_unsent_bytes",
        "_waiting",
        "asker",
        "completion",
        "spent",
    )

    def __init__(self, completion: Completion, parts: int) -> None:
        self.asker = asker_of(completion)
        self.completion: Completion | None = completion
        self._waiting = parts
        self._results: list[object] = []
        self._failure: Failure | None = None
        self._unsent_bytes = 0
        self.spent = NOTHING_SPENT

    def split_last(self) -> None:
        """Expect one more result group, because the last unproposed part is being split in two."""
        self._waiting += 1

    def resolve(self, results: Sequence[object]) -> None:
        """Add the results of the next part; entries are applied in order."""
        completion = self.completion
        if self._waiting > 1 and not self._failure and isinstance(completion, PartialCompletion):
            reply_bytes, baseline = self.spent
            if completion.resolve_first(results):
                reply_bytes -= self._unsent_bytes
            self.spent, self._unsent_bytes = (reply_bytes, baseline), reply_bytes
        else:
            self._results.extend(results)
        self._part_ended()

    def fail(self, failure: Failure) -> None:
        """Fail the unanswered commands. The failure is definite only if none was applied."""
        self._failure = self._failure or failure
        if failure.definite:
            # Another part may be committed but not yet applied.
            self._part_ended()
        elif self.completion is not None:
            completion, self.completion = self.completion, None
            completion.fail(failure)

    def _part_ended(self) -> None:
        self._waiting -= 1
        if self._waiting > 0 or self.completion is None:
            return
        completion, self.completion = self.completion, None
        failure = self._failure
        if failure is None:
            completion.resolve(self._results)
        else:
            completion.fail(Failure(failure.reason, definite=False) if self._results else failure)


def split_completion(completion: Completion, spent: Spent) -> SplitRun:
    """Return a callback that joins the results of a request split across log entries."""
    if type(completion) is SplitRun:
        completion.split_last()
    else:
        completion = SplitRun(completion, 2)
    completion.spent = spent
    return completion


def split_group(group: list[WriteRun], count: int) -> list[list[WriteRun]]:
    """Split a group of requests into about `count` parts, or a single request into halves."""
    if len(group) > 1:
        size = -(-len(group) // max(2, count))
        return [group[first : first + size] for first in range(0, len(group), size)]
    completion, commands = group[0]
    split_run = SplitRun(completion, 2)
    middle = len(commands) // 2
    return [[(split_run, commands[:middle])], [(split_run, commands[middle:])]]
