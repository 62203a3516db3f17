"""Which requests took long, found at the end of a turn.

What is measured is a run: the requests that a client sent together and that were carried out
together, from the moment when they were read to their answer, with all waits for the disk, for
other nodes and for a leader. A client without a pipeline has one request in each.

What is answered in one turn has been in the same batches, and so took about as long. So three of
the answers say whether any of them is worth a look, and a fast request costs nothing.

Not measured are the waits that a client asks for (`BLPOP`), and what this node answers at once,
such as `PING`, and reads of the levels `lease`, `bounded` and `stale`.

Owns the thresholds; `slow_log` and `spikes` keep what is found. Owner: service.
"""

from __future__ import annotations

from raftkv.kv.catalog.request_keys import without_prefixes
from raftkv.seams import NOT_LEADER, Clock
from raftkv.server.blocking.blocked_clients import BlockedRun
from raftkv.server.clients.flush_queue import Writer
from raftkv.server.clients.runs import Run
from raftkv.server.clients.session import Session
from raftkv.server.diagnostics.latency_monitor import Spikes
from raftkv.server.diagnostics.slowlog import SlowLog

# The threshold of Redis.
_LOG_SLOWER_THAN_US = 10_000


class SlowRuns:
    """Looks at what a turn has answered.

    Attributes:
        log: Of the slowest requests.
        spikes: How long the slowest took, second by second.
        slow_ms: What is worth a closer look; None for nothing.
    """

    def __init__(self, clock: Clock) -> None:
        """Start with the thresholds of Redis."""
        self.log = SlowLog()
        self.spikes = Spikes()
        self.slow_ms: int | None = None
        self._clock = clock
        self._log_slower_than_us = _LOG_SLOWER_THAN_US
        self._spike_ms = 0
        self._choose()

    @property
    def log_slower_than_us(self) -> int:
        """From how many microseconds on a run is logged; -1 for never."""
        return self._log_slower_than_us

    @log_slower_than_us.setter
    def log_slower_than_us(self, threshold_us: int) -> None:
        self._log_slower_than_us = threshold_us
        self._choose()

    @property
    def spike_ms(self) -> int:
        """From how many milliseconds on a run is a spike; 0 for never."""
        return self._spike_ms

    @spike_ms.setter
    def spike_ms(self, threshold_ms: int) -> None:
        self._spike_ms = threshold_ms
        self._choose()

    def _choose(self) -> None:
        thresholds = []
        if self._log_slower_than_us >= 0:
            thresholds.append(-(-self._log_slower_than_us // 1000))
        if self._spike_ms:
            thresholds.append(self._spike_ms)
        self.slow_ms = min(thresholds, default=None)

    def look(self, writers: list[Writer]) -> None:
        """Look for slow ones among the answers that are about to be written."""
        assert self.slow_ms is not None
        now_ms = self._clock.now_ms()
        suspect_ms = now_ms - self.slow_ms // 2
        count = len(writers)
        samples = (writers[0], writers[count >> 1], writers[-1]) if count > 3 else writers
        for writer in samples:
            queue = writer.replies.queue
            if not queue:
                continue
            head = queue[0]
            # Encoded replies are in front where the client has not taken a large one yet.
            if head.__class__ is bytes or head.arrived_ms <= suspect_ms:
                before_ms = now_ms - self.slow_ms
                for each in writers:
                    self._note_slow(each, before_ms)
                break

    def _note_slow(self, writer: Writer, before_ms: int) -> None:
        session = writer.session
        if session.is_relayed:
            return  # The node that its client is connected to measures it.
        for run in writer.replies.queue:
            if run.__class__ is bytes:
                continue
            if not run.finished:
                break
            if run.arrived_ms <= before_ms and not run.is_noted and _counts(run):
                run.is_noted = True
                self._note(run, session, writer.client.origin)

    def _note(self, run: Run, session: Session, address: str) -> None:
        taken_ms = self._clock.now_ms() - run.arrived_ms
        wall_seconds = self._clock.wall_ms() // 1000
        if 0 <= self._log_slower_than_us <= taken_ms * 1000:
            requests = run.requests[run.first : run.end]
            if run.database:
                requests = [without_prefixes(requests[0], run.database), *requests[1:]]
            self.log.add(wall_seconds, taken_ms * 1000, requests, address, session.name)
        if 0 < self._spike_ms <= taken_ms:
            self.spikes.note("command", wall_seconds, taken_ms)


def _counts(run: Run) -> bool:
    """Whether a run is answered now, and did not wait because its client wanted to."""
    failure = run.failure
    goes_on = failure is not None and failure.reason == NOT_LEADER.reason
    return not goes_on and not isinstance(run, BlockedRun)
