"""Accounts for every job, by the bytes that gateways and nodes write to their workers.

A job that was acknowledged must end up in its queue, or be written to exactly one worker. These
losses are excused, and counted:

* `on_the_way`: its reply was written before the writer could know that the worker had gone.
* `with_gateway`: a gateway died while it held the session that had taken the job.
* `with_leader`: a leader took it for its own client, committed nothing that it proposed later, and
  then restarted, installed a snapshot or left the cluster.
* `forwarded`: a leader took it for a client of another node, which failed or lost its link.

A job that was never written needs a pop on its queue that got no job, and a pop excuses only as
many jobs as it has asked for. The log is read only to learn who took a job that is missing.
"""

from __future__ import annotations

import re
import struct
from dataclasses import dataclass
from math import inf
from typing import NamedTuple

from raftkv.engine.ready import EntryRecord, Ready
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.store import KvStore
from raftkv.replica.replay import replay_entry
from tests.support.sim.cluster import SimCluster, SimNode, Violation
from tests.support.sim.disasters import timeline
from tests.support.sim.observed_store import observe

NOT_LOST = "no_job_is_lost"
NOT_TWICE = "no_job_is_delivered_twice"
_EXCUSES = ("on_the_way", "with_gateway", "with_leader", "forwarded")
JOB_OUTCOMES = ("job_kept", *(f"job_lost_{excuse}" for excuse in _EXCUSES))
_JOB = re.compile(rb"<job \d+>")
_SESSION = struct.Struct("<q?")
# A leader that still commits what it proposes this long after a pop could have returned the job.
_RETURN_MS = 200
# A node's request to cancel a forwarded pop may be held up on its link for so long.
_CANCEL_MS = 6000


def jobs_in(data: bytes) -> list[bytes]:
    return _JOB.findall(data)


class Queue(NamedTuple):
    database: int
    key: bytes
    is_sorted: bool = False


@dataclass
class Pop:
    """One request of a worker.

    Attributes:
        count: How many jobs it may take or excuse.
        holder: The gateway, or the name of the node, to which it was sent.
        ended_ms: When its worker gave it up.
        is_served: A job was written in reply.
    """

    queue: Queue
    count: int
    holder: object
    sent_ms: float
    ended_ms: float = inf
    is_served: bool = False


class _Take(NamedTuple):
    """The entry that last took a job, and the gateway's session if there was one."""

    index: int
    session: int | None


class Record:
    """Follows a cluster from its first entry.

    Attributes:
        acknowledged: The jobs that must not be lost.
        received: Those that a worker has read.
        orphans: The gateway of each session that it held when it died.
        has_faults: Nodes and their links may have failed.
    """

    def __init__(self, cluster: SimCluster) -> None:
        self._cluster, self._world = cluster, cluster.world
        self._timeline = timeline.Timeline(cluster, timeline.State())
        self._queues: dict[bytes, Queue] = {}
        self.acknowledged: list[bytes] = []
        self.received: set[bytes] = set()
        self.pops: list[Pop] = []
        self.orphans: dict[int, object] = {}
        self.has_faults = False
        # The pop that each job has answered, and whether its worker was known to have left.
        self._written: dict[bytes, tuple[Pop, bool]] = {}
        self._proposed_ms: dict[tuple[int, int], float] = {}
        self._applied_ms: dict[int, list[tuple[int, float]]] = {}
        # The store of each node, and since when: a restart or a snapshot replaces it.
        self._stores: dict[str, tuple[object, float]] = {}
        cluster.invariants.step_listeners.append(self._stepped)
        cluster.turn_listeners.append(self._turned)

    def require(self, holds: object, invariant: str, *details: object) -> None:
        self._cluster.invariants.checks[invariant] += 1
        if not holds:
            raise Violation(" ".join(map(str, details)), invariant=invariant)

    def new_job(self, queue: Queue) -> bytes:
        job = b"<job %d>" % len(self._queues)
        self._queues[job] = queue
        return job

    def written(self, pop: Pop, data: bytes, *, knows_of_end: bool) -> None:
        """Take the bytes that a worker's connection was given."""
        self._world.note(data)
        for job in jobs_in(data):
            self.require(job not in self._written, NOT_TWICE, job, "again, for", pop)
            self.require(self._queues[job] == pop.queue, "jobs_stay_in_their_queue", job, pop)
            self._written[job], pop.is_served = (pop, knows_of_end), True

    def _stepped(self, _node: SimNode, ready: Ready) -> None:
        for one in ready.records:
            if type(one) is EntryRecord:
                self._proposed_ms.setdefault((one.index, one.term), self._world.now_ms)

    def _turned(self, node: SimNode) -> None:
        if self._stores.get(node.name, (None,))[0] is not node.replica.store:
            self._stores[node.name] = node.replica.store, self._world.now_ms
        if node.replica.is_leader:
            times = self._applied_ms.setdefault(node.replica._core.term, [(0, 0.0)])
            if times[-1][0] < node.replica.store.applied_index:
                times.append((node.replica.store.applied_index, self._world.now_ms))

    def judge(self, left: dict[Queue, list[bytes]]) -> None:
        """Check all jobs, given what the queues hold once no worker is left."""
        kept: set[bytes] = set()
        for queue, jobs in left.items():
            for job in jobs:
                is_once = job not in kept and job not in self._written
                self.require(is_once, NOT_TWICE, job, "is still in", queue)
                self.require(self._queues[job] == queue, "jobs_stay_in_their_queue", job, queue)
                kept.add(job)
        takes, returned = self._read_log()
        self._cluster.noted["job_returned"] += len(returned | (kept & set(takes)))
        for job in self.acknowledged:
            excuse = ""
            if job in self._written and job not in self.received:
                pop, knew_of_end = self._written[job]
                self.require(not knew_of_end, "no_job_is_sent_to_a_departed_worker", job, pop)
                excuse = "on_the_way"
            elif job not in self._written and job not in kept and job in takes:
                excuse = self._excuse(self._queues[job], takes[job])
            is_there = job in self.received or job in kept
            self.require(is_there or excuse, NOT_LOST, job, self._queues[job], takes.get(job))
            self._cluster.note(f"job_lost_{excuse}" if excuse else "job_kept")

    def _read_log(self) -> tuple[dict[bytes, _Take], set[bytes]]:
        """Return the last take of each job, and the jobs that were taken more than once."""
        store, takes, again, index = KvStore(), {}, set(), 0
        seen: set[object] = set()

        def execute(handler, keyspace, command):
            result = handler(keyspace, command)
            is_numbered = command[0] == Opcode.ONCE
            # A resend gets the saved result, and takes nothing.
            if is_numbered and (command[1][:8], command[2]) in seen:
                return result
            for job in jobs_in(repr(result).encode()):
                is_gateway = is_numbered and len(command[1]) == _SESSION.size
                again.update({job} & takes.keys())
                takes[job] = _Take(index, _SESSION.unpack(command[1])[0] if is_gateway else None)
                if is_numbered:
                    seen.add((command[1][:8], command[2]))
            return result

        observe(store, {*Opcode}, execute)
        for index, record in enumerate(self._timeline.committed(), 1):
            replay_entry(store, (index, 0), record, ())
        return takes, again

    def _excuse(self, queue: Queue, take: _Take) -> str:
        invariants = self._cluster.invariants
        term = invariants.committed_term(take.index)
        leader, taken_ms = invariants.leaders[term], self._proposed_ms[take.index, term]
        for pop in reversed(self.pops):
            if pop.queue != queue or pop.is_served or not pop.count or pop.sent_ms > taken_ms:
                continue
            excuse = ""
            if take.session is not None:
                excuse = "with_gateway" * (self.orphans.get(take.session) is pop.holder)
            elif isinstance(pop.holder, str) and taken_ms < pop.ended_ms + _CANCEL_MS:
                if pop.holder != leader:
                    excuse = "forwarded" * self.has_faults
                elif self._failed(take.index, term) and self._has_forgotten(leader, taken_ms):
                    excuse = "with_leader"
            if excuse:
                pop.count -= 1
                return excuse
        return ""

    def _has_forgotten(self, name: str, since_ms: float) -> bool:
        is_member = any(node.name == name for node in self._cluster.data_nodes())
        return not is_member or self._stores[name][1] >= since_ms

    def _failed(self, index: int, term: int) -> bool:
        """Whether a term was over, or its leader's disk full, before a return could commit."""
        invariants, last = self._cluster.invariants, index
        while last < invariants.commit_index and invariants.committed_term(last + 1) == term:
            last += 1
        times = self._applied_ms.get(term, ())
        applied_ms = next((at_ms for applied, at_ms in times if applied >= index), inf)
        is_over = last < invariants.commit_index
        return is_over and self._proposed_ms[last, term] < applied_ms + _RETURN_MS
