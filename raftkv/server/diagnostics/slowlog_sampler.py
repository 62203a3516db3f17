"""Finds slow requests at the end of each replica turn, for SLOWLOG and LATENCY.

The unit of measurement is a run: requests that a client sent together and that were executed
together. Without pipelining, a run is one request. It is timed from read to reply, including waits
for the disk, other nodes and a leader.

Runs that finish in the same turn were in the same batches and took about equally long. So
three are sampled first, and the rest are inspected only if one of those may be slow.

An entry for each would slow down a node that is already busy, so those of similar requests are
limited. The limit grows with the delay, because a long one may have its cause among them.

Not measured: waits that the client asks for (`BLPOP`), and requests that this node answers at once,
such as `PING` and reads at the levels `bounded` and `stale`. A threshold of 0 logs these too, as
taking no time, and gives each command of a run or transaction its own entry.
"""

from __future__ import annotations

from typing import Final

from raftkv.kv.catalog.request_keys import without_prefixes
from raftkv.seams import NOT_LEADER, Clock
from raftkv.server.blocking.blocked_clients import BlockedRun
from raftkv.server.clients.flush_queue import Flushable
from raftkv.server.clients.multi import TransactionRequest
from raftkv.server.clients.redaction import inside
from raftkv.server.clients.runs import Run
from raftkv.server.diagnostics.latency_monitor import LatencyMonitor
from raftkv.server.diagnostics.slowlog import SlowLog

# Redis' default.
_LOG_SLOWER_THAN_US: Final = 10_000
# Limit: entries for similar requests in one turn.
_SIMILAR_ENTRIES_MIN: Final = 3
_MS_PER_SIMILAR_ENTRY: Final = 4
_NAMED_BY_SECOND: Final = (b"EVAL", b"FCALL", b"KV", b"eval", b"fcall", b"kv")


class SlowlogSampler:
    """Compares finished requests with the SLOWLOG and LATENCY thresholds.

    Attributes:
        log: The SLOWLOG entries.
        latency: The LATENCY samples.
        slow_ms: The lowest enabled threshold; None if both are disabled.
        logs_all: Whether the SLOWLOG threshold is 0.
    """

    def __init__(self, clock: Clock) -> None:
        self.log = SlowLog()
        self.latency = LatencyMonitor()
        self.slow_ms: int | None = None
        self.logs_all = False
        self._clock = clock
        # The entries of this turn, by command or script, and number of arguments.
        self._logged: dict[tuple[bytes, int], int] = {}
        self._log_slower_than_us = _LOG_SLOWER_THAN_US
        self._latency_threshold_ms = 0
        self._update_threshold()

    @property
    def log_slower_than_us(self) -> int:
        """The SLOWLOG threshold in microseconds; -1 disables it."""
        return self._log_slower_than_us

    @log_slower_than_us.setter
    def log_slower_than_us(self, threshold_us: int) -> None:
        self._log_slower_than_us = threshold_us
        self._update_threshold()

    @property
    def latency_threshold_ms(self) -> int:
        """The LATENCY threshold in milliseconds; 0 disables it."""
        return self._latency_threshold_ms

    @latency_threshold_ms.setter
    def latency_threshold_ms(self, threshold_ms: int) -> None:
        self._latency_threshold_ms = threshold_ms
        self._update_threshold()

    def _update_threshold(self) -> None:
        self.logs_all = self._log_slower_than_us == 0
        thresholds = []
        if self._log_slower_than_us >= 0:
            thresholds.append(-(-self._log_slower_than_us // 1000))
        if self._latency_threshold_ms:
            thresholds.append(self._latency_threshold_ms)
        self.slow_ms = min(thresholds, default=None)

    def look(self, writers: list[Flushable]) -> None:
        """Record the slow requests among those whose replies are about to be written."""
        assert self.slow_ms is not None
        now_ms = self._clock.now_ms()
        suspect_ms = now_ms - self.slow_ms // 2
        count = len(writers)
        samples = (
            (writers[0], writers[count >> 1], writers[-1])
            if count > 3 and self.slow_ms
            else writers
        )
        for writer in samples:
            queue = writer.replies.queue
            if not queue:
                continue
            head = queue[0]
            # The head is already encoded if the client has not yet read a large reply.
            if type(head) is bytes or head.arrived_ms <= suspect_ms:
                before_ms = now_ms - self.slow_ms
                for each in writers:
                    self._note_slow(each, before_ms)
                self._logged.clear()
                break

    def look_at(self, writer: Flushable) -> None:
        """Like `look`, for requests that have finished without a turn, as some reads do."""
        if (slow_ms := self.slow_ms) is not None:
            self._note_slow(writer, self._clock.now_ms() - slow_ms)
            self._logged.clear()

    def _note_slow(self, writer: Flushable, before_ms: int) -> None:
        settings = writer.settings
        if settings.is_forwarded:
            return  # The client's own node measures it.
        for run in writer.replies.queue:
            if type(run) is bytes:
                continue
            if not run.finished:
                break
            if run.arrived_ms <= before_ms and not run.is_noted and not _is_rerouted(run):
                run.is_noted = True
                self._note(run, writer)

    def note_immediate(self, writer: Flushable, arguments: list[bytes]) -> None:
        """Log a request that this node answered at once."""
        if not writer.settings.is_forwarded:
            self._add(writer, [arguments], writer.settings.database, 0)

    def _note(self, run: Run, writer: Flushable) -> None:
        taken_ms = 0 if isinstance(run, BlockedRun) else self._clock.now_ms() - run.arrived_ms
        if self.logs_all:
            for request in run.requests[run.first : run.end]:
                for arguments in (
                    request.commands if isinstance(request, TransactionRequest) else [request]
                ):
                    self._add(writer, [arguments], run.database, taken_ms)
        elif 0 < self._log_slower_than_us <= taken_ms * 1000 and self._admits(run, taken_ms):
            self._add(writer, run.requests[run.first : run.end], run.database, taken_ms)
        if 0 < self._latency_threshold_ms <= taken_ms:
            self.latency.note("command", self._clock.wall_ms() // 1000, taken_ms)

    def _admits(self, run: Run, taken_ms: int) -> bool:
        """Count an entry, unless this turn has enough similar ones."""
        request = inside(run.requests[run.first])
        is_second = len(request) > 1 and request[0].startswith(_NAMED_BY_SECOND)
        shape = request[1 if is_second else 0], len(request)
        count = self._logged.get(shape, 0)
        if count >= max(_SIMILAR_ENTRIES_MIN, taken_ms // _MS_PER_SIMILAR_ENTRY):
            return False
        self._logged[shape] = count + 1
        return True

    def _add(
        self, writer: Flushable, requests: list[list[bytes]], database: int, taken_ms: int
    ) -> None:
        if database:
            requests = [without_prefixes(requests[0], database), *requests[1:]]
        wall_seconds, address = self._clock.wall_ms() // 1000, writer.client.origin
        self.log.add(wall_seconds, taken_ms * 1000, requests, address, writer.settings.name)


def _is_rerouted(run: Run) -> bool:
    """Whether the requests will be retried on another leader instead of being answered now."""
    return run.failure is not None and run.failure.reason == NOT_LEADER.reason
