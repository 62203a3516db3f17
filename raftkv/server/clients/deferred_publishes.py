"""Lets PUBLISH wait for a client's earlier requests without holding up its later ones.

Invariants:
* A message is published only after all earlier requests have taken effect. If one of them fails or
  is rerouted, so does the PUBLISH.
* A client's messages keep their order. Those of scripts take another path, so a script that may
  publish and a PUBLISH are never pending together.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

from raftkv.kv.acl.requests import requests_in
from raftkv.kv.catalog.key_specs import name_of
from raftkv.kv.scripts.eval import SCRIPT_COMMANDS
from raftkv.kv.state.system.script_cache import ScriptCache
from raftkv.resp.elements import split_values
from raftkv.seams import Failure
from raftkv.server.clients.reply_queue import ReplyQueue
from raftkv.server.clients.runs import Run

# Limit: bytes of one client's waiting messages. Beyond it, its later requests wait too.
_BYTES_MAX: Final = 1024 * 1024
_EARLIER_UNKNOWN: Final = Failure("earlier command unknown", definite=True)
_UNKNOWN: Final = b"-UNKNOWN "
_NOT_APPLIED: Final = b"-NOTAPPLIED "
_NAMES: Final = (b"publish", b"spublish")


class DeferredPublishes:
    """One client's PUBLISH and SPUBLISH requests that wait for earlier requests.

    Attributes:
        waiting: Each one's run, and the runs before it, back to the previous PUBLISH.
    """

    __slots__ = ("_publish", "_size", "waiting")

    def __init__(self, publish: Callable[[list[bytes]], int]) -> None:
        self.waiting: deque[tuple[Run, list[Run]]] = deque()
        self._publish = publish
        self._size = 0

    def add(self, run: Run, replies: ReplyQueue, scripts: ScriptCache) -> bool:
        """Defer the only request of `run`; return False if the whole pipeline has to wait."""
        size = self._size + sum(map(len, run.requests[0]))
        if size > _BYTES_MAX:
            return False
        previous = self.waiting[-1][0] if self.waiting else None
        earlier = []
        for other in reversed(replies.queue):
            if isinstance(other, Run):
                earlier.append(other)
                if other is previous:
                    break
                requests = other.requests[other.first : other.end]
                if any(may_publish(request, scripts) for request in requests):
                    return False
        self._size = size
        self.waiting.append((run, earlier))
        replies.reserve(run)
        return True

    def note_first(self, first: Run, rest: Run) -> None:
        """Let a failure among the early replies of a run stop the PUBLISH after it."""
        if _failure_after(first) is not None:
            for _, earlier in self.waiting:
                if rest in earlier:
                    earlier.append(first)

    def release(self, before: Run | None = None) -> None:
        """Complete those whose earlier requests have finished, but none that follows `before`."""
        while self.waiting:
            run, earlier = self.waiting[0]
            if not all(other.finished and other is not before for other in earlier):
                return
            self.waiting.popleft()
            self._size -= sum(map(len, run.requests[0]))
            run.failure = next(filter(None, map(_failure_after, earlier)), None)
            if run.failure is None:
                run.results = [self._publish(run.requests[0])]


def _failure_after(run: Run) -> Failure | None:
    """Return why nothing may be published after a finished run, or None."""
    if run.failure is not None:
        return run.failure if run.failure.definite else _EARLIER_UNKNOWN
    data = b"".join(run.replies or ())
    if _UNKNOWN in data or _NOT_APPLIED in data:
        for reply in split_values(data):
            if reply.startswith(_UNKNOWN):
                return _EARLIER_UNKNOWN
            if reply.startswith(_NOT_APPLIED):
                reason = reply.removeprefix(_NOT_APPLIED).strip().decode("utf-8", "replace")
                return Failure(reason, definite=True)
    return None


def may_publish(request: list[bytes], scripts: ScriptCache) -> bool:
    """Whether a request has a script that is unknown, or names PUBLISH in its code or arguments."""
    for name, args in requests_in(name_of(request), request):
        if name in (b"FUNCTION|LOAD", b"FUNCTION|RESTORE"):
            return True  # `scripts` does not tell what later calls will run.
        if name not in SCRIPT_COMMANDS or len(args) == 1:
            continue
        text: bytes | None = args[1]
        if name.startswith(b"EVALSHA"):
            text = scripts.find(args[1].lower())
        elif name.startswith(b"FCALL"):
            library = scripts.functions.get(args[1].lower())
            text = None if library is None else library.text
        if text is None or b"publish" in text.lower() or any(one.lower() in _NAMES for one in args):
            return True
    return False
