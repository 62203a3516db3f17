"""Every command that clients of the simulator may ask, against one store and the models.

One client, one store, no faults: so whatever the models refuse here is a mistake of the
store, of a model, or of what lies between.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from raftkv.kv.apply.batch_codec import encode_batch
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import ErrorReply, Opcode
from raftkv.kv.commands.streams.entries import ID_IS_SMALL
from raftkv.kv.commands.streams.groups import NO_STREAM
from raftkv.kv.json import splices
from raftkv.kv.state.history.tombstones import Tombstones
from raftkv.kv.store import KvStore
from tests.support.cases import first_short
from tests.support.kv.driver import apply_scripts, scripting
from tests.support.linearizability.checker import check
from tests.support.linearizability.history import History, Operation
from tests.support.linearizability.rules.documents import ERRORS
from tests.support.linearizability.rules.leases import NO_LEASE
from tests.support.sim.clients.workload import FAMILIES, NOT_ASKED
from tests.support.sim.steps.commands import Asker, Step
from tests.support.sim.world import WALL_START_MS, World

KEY = "k:1:0"
# Not every run shows a fault, and each new step changes which ones do: seeds are tried in turn.
SEEDS = range(20)
# Asked by `tests.support.sim.clients.workload` itself: they concern all keys.
OF_ALL_KEYS = {
    Opcode.KEYS, Opcode.SCAN, Opcode.RANDOMKEY, Opcode.DBSIZE, Opcode.FLUSH,
    Opcode.COUNTKEYSINSLOT,
}  # fmt: skip


EXPECTED_ERRORS = {"ERR no such key", "ERR index out of range", NO_LEASE}
# What tells the model something: others were faster, or there is no group.
_TELLING = ("BUSYGROUP", "NOGROUP", ID_IS_SMALL, "ERR The ID specified in XSETID", NO_STREAM)


def play(
    family: str, seed: int, count: int, store: KvStore | None = None
) -> tuple[History, list[Step], list[Any]]:
    """Let one client ask one thing after another."""
    world = World(seed)
    asker, store, scripts = Asker(world), store or KvStore(), scripting()
    store._keyspace.raise_cluster_version(cluster_version.NEWEST)
    steps, replies, operations = [], [], []
    last = asker.last_reads(family, KEY)
    for index in range(1, count + len(last) + 1):
        # Some ask for what they saw before.
        step = asker.ask(family, KEY) if index <= count else last[index - count - 1]
        world.now_ms += world.random.choice((1, 1, 5, 300))
        called_us = int(world.now_ms * 1000)
        log_time_ms = WALL_START_MS + int(world.now_ms)
        seed_of_batch = world.random.getrandbits(63)
        stamp = log_time_ms, int(world.now_ms), seed_of_batch
        (reply,) = apply_scripts(store, scripts, stamp, [step.command])
        asker.learn(step.command, reply)
        steps.append(step)
        replies.append(reply)
        operations.append(
            Operation(
                client="c", kind=step.kind, keys=step.keys, arguments=step.arguments,
                called_us=called_us, returned_us=called_us + 10, result=step.convert(reply),
            )
        )  # fmt: skip
    history = History(
        operations=tuple(operations), early_us=2000, late_us=2000,
        lease_early_us=2000, lease_late_us=2000,
    )  # fmt: skip
    return history, steps, replies


@pytest.mark.parametrize("family", dict.fromkeys(FAMILIES))
@pytest.mark.parametrize("seed", first_short(range(3)))
def test_a_store_alone_answers_as_the_models_say(family: str, seed: int) -> None:
    history, steps, replies = play(family, seed, 400)
    result = check(history)
    assert result.is_ok, result
    # A command that is an error for its form would be judged, too, and show nothing.
    errors = {
        (step.kind, reply.message)
        for step, reply in zip(steps, replies, strict=True)
        if isinstance(reply, ErrorReply) and step.kind != "exists"
    }
    texts = {text for _, text in errors if not text.startswith(_TELLING)}
    if "document" in family:
        texts = {text for text in texts if not any(phrase in text for phrase in ERRORS)}
    assert not texts - EXPECTED_ERRORS, errors


@pytest.mark.slow
@pytest.mark.parametrize("forgets", [False, True])
def test_a_watch_that_misses_a_removed_key_is_noticed(forgets, monkeypatch) -> None:
    if forgets:
        monkeypatch.setattr(Tombstones, "may_have_after", lambda *_: False)
    assert check(play("watched group", 1, 400)[0]).is_ok != forgets


@pytest.mark.slow
@pytest.mark.pure
def test_a_write_that_caches_wrong_marks_of_a_document_is_noticed(monkeypatch) -> None:
    monkeypatch.setattr(splices, "marks_of", lambda text, _level: bytes(len(text)))
    assert any(not check(play("document", seed, 200)[0]).is_ok for seed in SEEDS)


@pytest.mark.slow
def test_the_workload_covers_every_store_command() -> None:
    asked = {
        Opcode(step.command[0])
        for family in dict.fromkeys(FAMILIES)
        for step in play(family, 1, 800)[1]
    }
    assert asked | OF_ALL_KEYS == set(Opcode) - NOT_ASKED


WRONG: dict[str, tuple[Opcode, Callable[[Any], Any]]] = {
    "hash": (Opcode.HINCRBY, lambda reply: reply + 1),
    "list": (Opcode.LRANGE, lambda reply: reply[::-1]),
    "list group": (Opcode.LMOVE, lambda reply: None),
    "set": (Opcode.SMEMBERS, lambda reply: reply[1:]),
    "set group": (Opcode.SMOVE, lambda reply: 1 - reply),
    "sorted set": (Opcode.ZRANK, lambda reply: None if reply is None else reply + 1),
    "sorted set group": (Opcode.ZUNION, lambda reply: reply[2:]),
    "names": (Opcode.ZCOUNT, lambda reply: reply + 1),
    "bits": (Opcode.SETBIT, lambda reply: 1 - reply),
    "bit group": (Opcode.BITOP, lambda reply: reply + 1),
    "watched group": (Opcode.DELEX, lambda reply: 1 - reply),
    "returned list": (Opcode.POP_RETURN, lambda reply: reply + 1),
    "returned set": (Opcode.POP_RETURN, lambda reply: reply + 1),
    "leased": (Opcode.LEASE_DETACH, lambda reply: 1 - reply),
    "stream": (Opcode.XADD, lambda reply: b"7" + reply if isinstance(reply, bytes) else reply),
    "sketch": (Opcode.PFCOUNT, lambda reply: reply + 1),
    "document": (Opcode.JSON_GET_ROOT, lambda reply: reply and reply.replace(b".0,", b",")),
    "document group": (Opcode.JSON_MGET, lambda reply: reply[::-1]),
}


def notices_wrong_answers(family: str, seed: int) -> bool:
    opcode, spoil = WRONG[family]
    # The same world asks the same things.
    asked = [step.command[0] for step in play(family, seed, 200)[1]]

    class Wrong(KvStore):
        def apply(self, index: int, payload: Any) -> list[Any]:
            replies = super().apply(index, payload)
            return [spoil(one) if asked.pop(0) == opcode else one for one in replies]

    return opcode in asked and not check(play(family, seed, 200, Wrong())[0]).is_ok


def notices_a_lost_write(family: str, seed: int) -> bool:
    class Forgetful(KvStore):
        def apply(self, index: int, payload: Any) -> list[Any]:
            replies = super().apply(index, payload)
            if index == 40:
                deletion = encode_batch(self.log_time_ms, 0, 0, [(Opcode.DEL, KEY.encode())])
                super().apply(index + 1, deletion)
                self.applied_index = index
            return replies

    return not check(play(family, seed, 120, Forgetful())[0]).is_ok


FAULTS = [
    *((notices_wrong_answers, family) for family in WRONG),
    *((notices_a_lost_write, family) for family in WRONG if "group" not in family),
]


@pytest.mark.parametrize(("notices", "family"), FAULTS)
def test_a_fault_of_the_store_is_noticed(notices: Callable[[str, int], bool], family: str) -> None:
    assert any(notices(family, seed) for seed in SEEDS)


@pytest.mark.long
@pytest.mark.parametrize(("notices", "family"), FAULTS)
def test_most_seeds_detect_a_planted_store_bug(notices: Callable[[str, int], bool], family: str):
    assert sum(notices(family, seed) for seed in SEEDS) > len(SEEDS) / 2


@pytest.mark.slow
@pytest.mark.long_except("hash")
@pytest.mark.parametrize("family", WRONG)
def test_all_seeds_pass_without_a_planted_bug(family: str) -> None:
    for seed in SEEDS:
        for count in (120, 200):
            assert check(play(family, seed, count)[0]).is_ok, (seed, count)
