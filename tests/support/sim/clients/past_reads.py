"""Clients that read past revisions and paginated key ranges from any node.

They send KV GET with REV and KV RANGE to the leader or to any node's local store. Later pages use
the revision of the first, across writes and leader changes. Replies are checked against
`tests.support.sim.checks.past_record`:

* a reply at a revision matches what was committed then, including revisions and versions, and no
  key is lost between pages;
* a range of the present is as new as everything exposed before the request, or, on a local store,
  as what that store had applied;
* a revision is rejected as compacted or as future only if it is.

Uses its own random generator, so the rest of a run does not depend on it.
"""

from __future__ import annotations

import random
import re
from collections import Counter, deque
from dataclasses import dataclass
from typing import Any

from raftkv.kv.algorithms.prefixes import prefix_end
from raftkv.kv.catalog.opcodes import Command, ErrorReply, Opcode, RangeReadFlag
from raftkv.kv.store import KvStore
from raftkv.replica.reads.expiry import CANNOT_EXPIRE
from raftkv.seams import Failure
from tests.support.sim.checks.past_record import Kept, PastRecord
from tests.support.sim.clients.expiry import lease_of
from tests.support.sim.clients.workload import FAMILIES
from tests.support.sim.cluster import SimCluster, SimCompletion, SimNode, Violation

CLIENTS = 2
PAUSE_MS = (60, 1600)
LIMITS = (1, 2, 5, 100)
# Number of received revisions that clients remember.
REMEMBERED = 24
# These keys may have expired with their lease before they are removed.
_LEASED = b"k:%d:" % FAMILIES.index("leased")
_COMPACTED = re.compile(r"ERR revision \d+ is compacted; the oldest available is (\d+)")
_FUTURE = re.compile(r"ERR revision \d+ is in the future; the newest is (\d+)")


@dataclass(frozen=True, slots=True)
class _Question:
    """One read in flight.

    Attributes:
        revision: Revision to read at; None for the present.
        floor: Minimum revision that the replying store must have.
        asked: Newest and oldest revision of the node's store at request time.
        log_time_ms: That store's log time at request time.
        store: That store; it may be replaced before the reply.
    """

    client: _Client
    node: SimNode
    command: Command
    revision: int | None
    floor: int
    asked: tuple[int, int]
    log_time_ms: int
    store: KvStore

    def broken(self, invariant: str, detail: str) -> Violation:
        return Violation(f"{self.node.name} answers {self.command}: {detail}", invariant=invariant)


class PastReaders:
    """All clients of a run that read past revisions.

    Attributes:
        counts: Replies by kind.
        known: Revisions that they have received.
    """

    def __init__(self, cluster: SimCluster) -> None:
        self.cluster = cluster
        self.record = PastRecord()
        self.counts: Counter[str] = Counter()
        self.known: deque[int] = deque([0], maxlen=REMEMBERED)
        self.is_running = True
        cluster.invariants.apply_listeners.append(self.record.note)
        for number in range(CLIENTS):
            dice = random.Random(f"reader {number} of the past of seed {cluster.world.seed}")
            _Client(self, dice).rest()

    def stop(self) -> None:
        self.is_running = False

    # ---- ------------------------------------------------------------------ checks

    def judge(self, question: _Question, answer: Any) -> None:
        """Check a reply against the committed state."""
        if isinstance(answer, ErrorReply):
            self._judge_refusal(question, answer.message)
            return
        revision = question.revision
        if revision is not None and self.record.index_of(revision) is None:
            raise self._differs(question, answer, None)
        if question.command[0] is Opcode.KV_RANGE and not isinstance(answer, int):
            told, more, following, items = answer[1::2]
            if revision is None:
                self._judge_present(question, told)
            elif told != revision:
                raise self._differs(question, told, revision)
            self._judge_page(question, told, items, following)
            if more != int(following is not None):
                raise self._differs(question, more, following)
            self._learn(told, [number for item in items for number in _revisions_of(item)])
        else:
            assert revision is not None
            self._judge_whole(question, revision, answer)
        if revision is not None and revision < question.asked[1]:
            raise question.broken(
                "the_past_is_refused_for_a_reason",
                f"revisions below {question.asked[1]} were gone, and it is none",
            )
        self.cluster.invariants.checks["past_reads_are_what_was_committed"] += 1

    def _learn(self, told: int, others: list[int]) -> None:
        """Remember revisions. Receiving one exposes everything applied up to it."""
        self.cluster.floors.note(self.record.index_of(told) or 0)
        self.known += [told, *others[:2]]

    def _judge_present(self, question: _Question, told: int) -> None:
        self.cluster.invariants.checks["present_ranges_are_linearizable"] += 1
        if told < question.floor or self.record.index_of(told) is None:
            raise question.broken(
                "present_ranges_are_linearizable",
                f"it is as of revision {told}; {question.floor} had been reached before",
            )

    def _judge_page(
        self, question: _Question, told: int, items: list[Any], following: bytes | None
    ) -> None:
        """Compare a page and the start of the next one with the recorded keys."""
        _, start, end, limit, _, flags = question.command
        keys_only = flags & RangeReadFlag.KEYS_ONLY
        position = 0
        named = {item if keys_only else item[0] for item in items} | {following}
        for key, kept in self.record.between(start, end, told):
            if (
                question.revision is None
                and key not in named
                and self._may_be_dead(question, key, kept)
            ):
                continue
            if position == limit:
                if following != key:
                    raise self._differs(question, following, key)
                break
            wanted = key if keys_only else [key, kept.value, *kept[3:]]
            found = items[position] if position < len(items) else None
            if found != wanted:
                raise self._differs(question, found, wanted)
            if question.revision is None and 0 < kept.deadline_ms <= question.log_time_ms:
                raise self._differs(question, found, None)
            position += 1
        else:
            if following is not None or position != len(items):
                raise self._differs(question, (following, items[position:]), None)

    @staticmethod
    def _may_be_dead(question: _Question, key: bytes, kept: Kept) -> bool:
        """Return whether a key may have expired, without being removed, when it was read."""
        store = question.node.replica.store
        if not kept.deadline_ms and (lease_id := lease_of(key)):
            return store._keyspace.leases.find(lease_id, store.lease_time_ms) is None
        return 0 < kept.deadline_ms <= store.log_time_ms or key.startswith(_LEASED)

    def _judge_whole(self, question: _Question, revision: int, answer: Any) -> None:
        """Compare a key's state, or a key count, with the record."""
        if question.command[0] is Opcode.KV_GET_AT:
            kept = self.record.at(question.command[1], revision)
            wanted: Any = []
            if kept is not None:
                names = (b"create_revision", b"modify_revision", b"version")
                wanted = [b"value", kept.value]
                wanted += [one for pair in zip(names, kept[3:], strict=True) for one in pair]
                wanted += [b"type", kept.type_name]
        else:
            _, start, end, *_ = question.command
            wanted = sum(1 for _ in self.record.between(start, end, revision))
        if answer != wanted:
            raise self._differs(question, answer, wanted)

    @staticmethod
    def _differs(question: _Question, found: Any, wanted: Any) -> Violation:
        return question.broken(
            "past_reads_are_what_was_committed", f"{found!r}, which was {wanted!r}"
        )

    def _judge_refusal(self, question: _Question, message: str) -> None:
        self.cluster.invariants.checks["the_past_is_refused_for_a_reason"] += 1
        store, revision = question.node.replica.store, question.revision
        if message.startswith("TRYAGAIN"):
            is_right = store is not question.store
            self.counts["past_replaced"] += 1
        elif message == CANNOT_EXPIRE.message:
            # Only a read of the present waits for the entry that expires a key.
            is_right = revision is None and "disk_full" in self.cluster.events
        elif found := _COMPACTED.fullmatch(message):
            oldest = self.record.extent(store.applied_index)[1]
            is_right = revision is not None and revision < oldest == int(found[1])
            self.counts["past_compacted"] += 1
        else:
            found = _FUTURE.fullmatch(message)
            is_right = (
                found is not None
                and revision is not None
                and question.floor <= int(found[1]) < revision
                and self.record.index_of(int(found[1])) is not None
            )
            self.counts["past_future"] += 1
        if not is_right:
            raise question.broken(
                "the_past_is_refused_for_a_reason",
                f"{message!r}; {self.record.extent(store.applied_index)} are its revisions, "
                f"{question.floor} had been reached before",
            )


def _revisions_of(item: Any) -> list[int]:
    return item[2:4] if isinstance(item, list) else []


class _Client:
    """Sends one read at a time, and continues a range where its last page ended."""

    def __init__(self, readers: PastReaders, dice: random.Random) -> None:
        self._readers = readers
        self._dice = dice
        self._next_page: Command | None = None

    def rest(self) -> None:
        self._readers.cluster.world.after(self._dice.uniform(*PAUSE_MS), self._act)

    def _act(self) -> None:
        if not self._readers.is_running:
            return
        self.rest()
        cluster, dice = self._readers.cluster, self._dice
        node = cluster.nodes[dice.choice(sorted(cluster.nodes))]
        leader = cluster.leader()
        if leader is not None and dice.random() < 0.4:
            node = leader
        if not node.alive or node.is_frozen:
            return
        if self._next_page is not None and dice.random() < 0.8:
            command = self._next_page
        else:
            command = self._choose()
        # A deposed leader may be asked too; other nodes reject the read.
        linearizable = dice.random() < (0.85 if node.replica.is_leader else 0.1)
        node.guarded(lambda: self._ask(node, command, linearizable=linearizable))

    def _choose(self) -> Command:
        """Generate a read of recently changed keys, usually at a known revision."""
        dice, readers = self._dice, self._readers
        recent = readers.record.recent
        key = dice.choice(recent) if recent else b"k"
        revision: int | None = dice.choice(readers.known)
        if dice.random() < 0.02:
            revision = readers.known[-1] + dice.randrange(200)
        if dice.random() < 0.4:
            return (Opcode.KV_GET_AT, key, revision)
        start = key[: dice.randrange(len(key) + 1)]
        flags = dice.choice((0, 0, 0, RangeReadFlag.KEYS_ONLY, RangeReadFlag.COUNT))
        if dice.random() < 0.6:
            revision, flags = None, flags & RangeReadFlag.KEYS_ONLY
        limit = dice.choice(LIMITS)
        return (Opcode.KV_RANGE, start, prefix_end(start), limit, revision, int(flags))

    def _ask(self, node: SimNode, command: Command, *, linearizable: bool) -> None:
        readers, store = self._readers, node.replica.store
        asked = readers.record.extent(store.applied_index)
        floor = asked[0]
        if linearizable:
            floor = readers.record.extent(readers.cluster.floors.now)[0]
        revision = command[2] if command[0] is Opcode.KV_GET_AT else command[4]
        question = _Question(self, node, command, revision, floor, asked, store.log_time_ms, store)

        def answered(results: list[Any] | None, _failure: Failure | None) -> None:
            if results is None:
                readers.counts["past_unanswered"] += 1
                return
            readers.judge(question, results[0])
            readers.counts["past_linearizable" if linearizable else "past_local"] += 1
            self._go_on(command, results[0])

        node.replica.reads.read_sliced(
            command, SimCompletion(answered, asked=node), linearizable=linearizable
        )

    def _go_on(self, command: Command, answer: Any) -> None:
        """If the reply was a page of a range, remember the request for the next page."""
        if self._next_page is command:
            self._next_page = None
        if command[0] is Opcode.KV_RANGE and isinstance(answer, list) and answer[5] is not None:
            opcode, _, end, limit, _, flags = command
            self._next_page = (opcode, answer[5], end, limit, answer[1], flags)
            self._readers.counts["past_pages"] += 1
