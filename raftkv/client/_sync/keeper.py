# Made from client/_async/keeper.py by `python -m tests.tools.sync_client`: change it there.
"""What keeps the session of a blocking client alive and ends what its callers gave up.

Works beside the calls while the client has a session, and ends with the client: by `stop`,
or some time after the garbage collector, so neither the work nor what it holds refers to
the client itself. What is to be done is said by client.session_duties.
"""

from __future__ import annotations

import time
import weakref
from collections.abc import Callable
from functools import partial

from raftkv.client._sync.waiting import Bell, Worker, begin_anew_in_forks
from raftkv.client.retry_policy import Pause, Request
from raftkv.client.session_keepalive import duties
from raftkv.client.sessions import Sessions
from raftkv.errors import RaftKvError

Ask = Callable[[list[Request]], list[object]]


class Keeper:
    """Does the duties of one client's session.

    Args:
        ask: Gets replies from the cluster.
        sessions: Of the client.
    """

    def __init__(self, ask: Ask, sessions: Sessions) -> None:
        self._ask = ask
        self._sessions = sessions
        self.begin()
        begin_anew_in_forks(self)

    def begin(self) -> None:
        """Start without a session: two processes must not number their writes alike."""
        self._bell = Bell()
        self._worker: Worker | None = None
        self._sessions.begin()
        self._sessions.wake = self._bell.ring
        weakref.finalize(self, self._bell.stop)

    def start_if_needed(self) -> None:
        """Start to work if there is a session and nobody does."""
        if self._sessions.current is None or self._bell.is_stopping:
            return
        if self._worker is None or not self._worker.is_alive():
            work = partial(_keep, self._ask, self._sessions, self._bell)
            self._worker = Worker(work, "raftkv-session")

    def stop(self) -> None:
        """End the work; what it asks at this moment is of no use any more."""
        self._bell.stop()
        if self._worker is not None:
            self._worker.end()


def _keep(ask: Ask, sessions: Sessions, bell: Bell) -> None:
    # Whoever started another one may have been interrupted before he knew of this one.
    me = sessions.keeper = object()
    steps = duties(sessions, time.monotonic)
    step = next(steps)
    while not bell.is_stopping and sessions.keeper is me:
        reply: object = None
        if isinstance(step, Pause):
            bell.wait(step.seconds)
        else:
            try:
                (reply,) = ask([step])
            except RaftKvError as error:
                reply = error
        step = steps.send(reply)
