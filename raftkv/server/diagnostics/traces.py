"""RAFT TRACE: the steps of one request on this node, from its first byte to its reply.

A client traces only its own requests, and a step never contains a key or value. A trace starts with
the first bytes that arrive while the pipeline is idle, and ends when it is idle again, so pipelined
requests are traced together. `replica.tracing` reports the steps inside the replica.
"""

from __future__ import annotations

import time
from typing import Final, NamedTuple

from raftkv.resp.parser import Request
from raftkv.server.clients.runs import Run
from raftkv.server.pipeline.request_pipeline import RequestPipeline

# Limit: otherwise a client that always has a pending request would be traced forever.
STEPS_MAX: Final = 64


class TraceStep(NamedTuple):
    """One step of a request, `at_us` microseconds after its first byte was read."""

    name: str
    at_us: int
    detail: str


class Trace:
    """Records the steps of a connection's next request."""

    def __init__(self, pipeline: RequestPipeline) -> None:
        self._pipeline = pipeline
        self._steps: list[TraceStep] = []
        self._begun_ns: int | None = None
        self._is_over = False

    @property
    def steps(self) -> list[TraceStep]:
        """The recorded steps; empty until the request has its reply."""
        return self._steps if self._is_over else []

    def received(self) -> None:
        """Start the trace when bytes arrive at an idle pipeline."""
        if self._begun_ns is None and self._pipeline.is_idle:
            self._begun_ns = time.perf_counter_ns()

    def take(self, requests: list[Request]) -> None:
        """Pass requests to the pipeline, and record how the first ones are routed."""
        pipeline = self._pipeline
        if self._begun_ns is None or self._steps or not requests:
            pipeline.take(requests)
            return
        replica = pipeline.context.replica
        self._note("parsed")
        replica.follow(pipeline, self._note)
        pipeline.take(requests)
        run = pipeline.replies.queue[0] if pipeline.replies.queue else None
        if pipeline.backlog.is_held:
            self._note("held")
        elif isinstance(run, Run) and run.forwarded and replica.leader is not None:
            self._note("forwarded", replica.leader.id)

    def sent(self) -> None:
        """End the trace once the last reply has been written to the socket."""
        if self._steps and not self._is_over and self._pipeline.is_idle:
            del self._steps[STEPS_MAX - 1 :]
            self._note("replied")
            self.end()

    def end(self) -> None:
        """Stop recording."""
        self._is_over = True
        self._pipeline.context.replica.follow(self._pipeline, None)

    def _note(self, name: str, detail: str = "") -> None:
        if self._begun_ns is not None and len(self._steps) < STEPS_MAX:
            at_us = (time.perf_counter_ns() - self._begun_ns) // 1000
            self._steps.append(TraceStep(name, at_us, detail))
