# Made from client/_async/keeper.py by `python -m tests.tools.sync_client`: change it there.
"""Background thread that renews the exactly-once session and resolves unknown write outcomes.

It runs while the client has a session, and ends on `stop` or some time after the client is garbage
collected. It must therefore hold no reference to the client. The logic is in
client.exactly_once and client.waits.
"""

from __future__ import annotations

import contextlib
import time
import weakref
from collections.abc import Callable
from functools import partial

from raftkv.client._sync.waiting import BackgroundJob, Wakeup, can_start_workers
from raftkv.client.exactly_once import background_steps
from raftkv.client.retry_policy import Pause, Request
from raftkv.client.sessions import SharedSessions
from raftkv.client.waits import note_return, return_request
from raftkv.errors import RaftKvError
from raftkv.system.threads import current_process

Ask = Callable[[list[Request]], list[object]]


class Keeper:
    """Owns the exactly-once session of one client in one process, and runs its background work.

    Args:
        ask: Sends requests and returns their replies.
        deadline_s: The client's call deadline.
    """

    def __init__(self, ask: Ask, deadline_s: float) -> None:
        self._ask = ask
        self.sessions = SharedSessions(deadline_s)
        self._wakeup = Wakeup()
        self._worker: BackgroundJob | None = None
        self._process = current_process()
        self.sessions.wake = self.sessions.waits.wake = self._wakeup.notify
        weakref.finalize(self, self._wakeup.stop)

    def forget_worker(self) -> None:
        """Forget the background worker after its event loop has ended, but keep the session."""
        self._worker = None
        self._wakeup.reset()

    def start_if_needed(self, *, will_wait: bool = False) -> None:
        """Start the worker, unless one is running, if there is a session or will be a wait."""
        sessions = self.sessions
        if not (sessions.current or will_wait or sessions.waits.busy) or self._wakeup.is_stopping:
            return
        # Without the worker, an idle session expires, and the next write opens another.
        if (self._worker is None or not self._worker.is_alive()) and can_start_workers():
            self._process.check()
            work = partial(_keep, self._ask, self.sessions, self._wakeup)
            self._worker = BackgroundJob(work, "raftkv-session")

    def stop(self) -> None:
        """Stop the worker, abandoning any request in flight, and undo all blocking pops."""
        waits = self.sessions.waits
        waits.close()
        self._wakeup.stop()
        if self._worker is not None:
            self._worker.end()
        if abandoned := waits.abandoned():
            with contextlib.suppress(RaftKvError):
                replies = self._ask([return_request(session) for session in abandoned])
                for session, reply in zip(abandoned, replies, strict=True):
                    note_return(waits, session, reply)


def _keep(ask: Ask, sessions: SharedSessions, wakeup: Wakeup) -> None:
    # An interrupted start can leave two workers running; the one that registers last wins.
    me = sessions.keeper = object()
    steps = background_steps(sessions, time.monotonic)
    step = next(steps)
    while not wakeup.is_stopping and sessions.keeper is me:
        reply: object = None
        if isinstance(step, Pause):
            wakeup.wait(step.seconds)
        else:
            try:
                (reply,) = ask([step])
            except RaftKvError as error:
                reply = error
        step = steps.send(reply)
