"""The script barrier: when scripts run, how many share an entry, and which writes wait."""

from __future__ import annotations

from typing import Any

import pytest

from raftkv.config.schema import Limits
from raftkv.kv.apply.batch_codec import encode_batch
from raftkv.kv.apply.forward_markers import NOT_KEPT
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import CompareTarget, ErrorReply, Opcode, ScriptKind
from raftkv.kv.store import EXPIRE_SLICE_KEYS
from raftkv.replica.writes import proposals
from raftkv.replica.writes.proposals import SCRIPTS_MS, Batches
from tests.support.kv.commands import command, multi
from tests.support.kv.driver import apply, scripting, store_at
from tests.support.replica.fakes import FakeCompletion
from tests.support.sim.cluster import SimCluster
from tests.support.sim.healthy_cluster import healthy, leader_of, submit

INCR = b"return redis.call('INCR', KEYS[1])"


def script(text: bytes, *keys: bytes) -> tuple[Any, ...]:
    return (int(Opcode.EVAL), int(ScriptKind.TEXT), text, len(keys), *keys)


SET = (int(Opcode.SET), b"k", b"1")
GET = (int(Opcode.GET), b"k")


class Stop:
    """Batches, and a store on which their scripts run."""

    def __init__(self, **limits: int) -> None:
        self.batches = Batches(Limits(**limits), 1000)
        self.store, self.scripts = store_at(), scripting()
        self.clock_ms = 0

    def add(self, *commands: tuple[Any, ...]) -> FakeCompletion:
        completion = FakeCompletion()
        self.batches.add(list(commands), completion)
        return completion

    def take(self) -> int:
        """Build one entry from the queued runs, apply it, and return its number of commands."""
        stamp = (1, 1, self.store.applied_index + 1)
        dry_run = self.store.start_dry_run(self.scripts, stamp, cluster_version.NEWEST)
        payload, batch = self.batches.take_tried(
            0, dry_run, lambda commands: encode_batch(*stamp, commands), lambda: self.clock_ms
        )
        dry_run.close()
        self.payload = payload
        results = self.store.apply(stamp[2], payload, batch.commands)
        self.batches.in_flight.resolve(batch, results)
        return len(results)


def test_script_shares_its_entry_with_other_commands_up_to_the_limit() -> None:
    stop = Stop(batch_commands_max=4)
    completions = [stop.add(SET, GET), stop.add(script(INCR, b"k")), stop.add(SET), stop.add(GET)]
    assert stop.batches.needs_dry_run
    assert stop.take() == 4
    assert [completion.answers for completion in completions] == [
        [["OK", b"1"]],
        [[2]],
        [["OK"]],
        [],
    ]
    assert not stop.batches.needs_dry_run
    assert len(stop.batches.queued) == 1


def test_a_write_for_which_the_entry_has_no_room_is_not_overtaken() -> None:
    stop = Stop(batch_bytes_max=4096)
    large = (int(Opcode.SET), b"k", bytes(3000))
    completions = [stop.add(one) for one in (script(INCR, b"k"), large, large, SET)]
    stop.take()
    assert [bool(completion.answers) for completion in completions] == [True, True, False, False]


def test_short_arguments_after_a_script_do_not_overfill_its_entry() -> None:
    stop = Stop(batch_bytes_max=4096)
    stop.add(script(INCR, b"k"))
    for _ in range(100):
        stop.add((int(Opcode.DEL), *[b""] * 100))
    assert stop.take() > 1
    assert len(stop.payload) <= 4096


def test_audited_commands_carry_their_client() -> None:
    stop = Stop()
    flush = script(
        b"redis.call('SET', 'k', 1) redis.call('FLUSHALL') redis.call('PUBLISH', 'a', 'b')"
    )
    stop.add(script(INCR, b"k"))
    asker = stop.add(flush)
    stop.take()
    act, message = stop.scripts.messages
    assert (act, act.asker, message) == ([b"FLUSHALL"], asker, [b"PUBLISH", b"a", b"b"])


def test_after_a_mark_the_log_has_the_answers_of_scripts() -> None:
    stop = Stop()
    other = store_at()
    mark = (int(Opcode.MARK), b"n2 7")
    texts = (INCR, b"return {1, 'a', false}", b"return redis.error_reply('NO it is')")
    completion = stop.add(mark, GET, *[script(text, b"k") for text in texts])
    large = stop.add(mark, script(b"return string.rep('x', 70000)"))
    stop.take()
    results = other.apply(2, stop.payload)
    assert completion.answer == results[:5]
    assert results[1:5] == [None, 1, [1, b"a", None], ErrorReply("NO it is")]
    assert large.answer[1] == b"x" * 70_000
    assert results[6] == NOT_KEPT
    assert other.state_hash == stop.store.state_hash


@pytest.mark.parametrize(
    "text",
    [
        b"return {ok = '\xff'}",
        b"return {err = 'NO \xff'}",
        b"return {{ok = '\xff'}, {err = '\xc3\xa4 \xff'}}",
        b"error('\xff')",
        b"return redis.call('\xff')",
    ],
)
def test_answers_that_are_not_text_stop_no_node(text: bytes) -> None:
    stop, other = Stop(), store_at()
    command = script(text, b"k")
    stop.add((int(Opcode.MARK), b"n2 7"), command)
    inside = stop.add((int(Opcode.EXEC), 0, 1, len(command), *command))
    stop.take()
    results = other.apply(2, stop.payload)
    assert inside.answer == [[results[1]]] == [results[2]]
    assert other.state_hash == stop.store.state_hash


def test_run_too_long_for_one_entry_continues_in_the_next() -> None:
    stop = Stop(batch_commands_max=4)
    completion = stop.add(*[script(INCR, b"k")] * 10)
    later = stop.add(GET)
    counts = []
    while stop.batches.needs_dry_run:
        counts.append(stop.take())
    assert counts == [4, 4, 3]
    assert completion.answer == [*range(1, 11)]
    assert later.answer == [b"4"], "another client gets its turn after the first entry"


def test_script_writes_count_toward_the_entry_size() -> None:
    stop = Stop(batch_bytes_max=4096)
    large = b"return redis.call('SET', KEYS[1], string.rep('x', 3000))"
    completions = [stop.add(script(large, b"%d" % number)) for number in range(5)]
    counts = []
    while stop.batches.needs_dry_run:
        counts.append(stop.take())
    assert counts == [2, 2, 1]
    assert all(completion.answer == ["OK"] for completion in completions)


def test_scripts_of_many_clients_do_not_keep_the_leader_from_the_others() -> None:
    stop = Stop()
    tick = stop.batches
    for _ in range(3):
        stop.add(script(INCR, b"k"))
    ticks = iter((0, 0, SCRIPTS_MS + 1))
    stamp = (1, 1, 1)
    dry_run = stop.store.start_dry_run(stop.scripts, stamp, cluster_version.NEWEST)
    _, batch = tick.take_tried(0, dry_run, lambda _: b"", lambda: next(ticks))
    dry_run.close()
    assert len(batch.answers) == 2
    assert tick.needs_dry_run


def test_a_long_queue_of_scripts_is_measured_once_and_not_for_each_entry(monkeypatch) -> None:
    measured = []
    monkeypatch.setattr(proposals, "has_script", lambda one: measured.append(one) or True)
    stop = Stop(batch_commands_max=2)
    completions = [stop.add(script(INCR, b"k")) for _ in range(100)]
    while stop.batches.needs_dry_run:
        stop.take()
    assert [completion.answer for completion in completions] == [[n] for n in range(1, 101)]
    assert len(measured) < 3 * len(completions)


def test_a_large_write_behind_a_queue_of_scripts_is_still_chunked() -> None:
    stop = Stop(batch_commands_max=1, batch_bytes_max=4096)
    for _ in range(3):
        stop.add(script(INCR, b"k"))
    stop.take()
    stop.add((int(Opcode.SET), b"k", bytes(5000)))
    stop.take()
    assert (len(stop.batches.queued), len(stop.batches.chunked)) == (1, 1)


def ask(cluster: SimCluster, *commands: tuple[Any, ...], node: Any = None) -> list[Any]:
    """Propose one run, and return the list that receives its reply."""
    return submit((node or leader_of(cluster)).replica.writes.propose, list(commands))


def test_scripts_and_writes_of_many_clients_are_one_history() -> None:
    cluster = healthy()
    answers = []
    for _ in range(20):
        answers.append(ask(cluster, script(INCR, b"k")))
        ask(cluster, (int(Opcode.SET), b"other", b"x"))
        cluster.run(0.3)
    cluster.run_until(lambda: all(answers))
    assert sorted(answer[0][0] for answer in answers) == [*range(1, 21)]
    cluster.run_until(cluster.converged)
    for node in cluster.nodes.values():
        assert node.replica.store.execute(GET) == b"20"


def test_a_write_that_arrives_during_a_barrier_costs_no_turn() -> None:
    cluster = healthy()
    leader = leader_of(cluster)
    others = [(leader.name, name) for name in cluster.nodes if name != leader.name]
    cluster.network.stall(others)
    answers = [ask(cluster, script(INCR, b"k"))]
    leader.replica.turn()
    woken: list[None] = []
    wake, leader.replica.context.wake = leader.replica.context.wake, lambda: woken.append(None)
    answers += [ask(cluster, script(INCR, b"k")) for _ in range(10)]
    assert not woken
    leader.replica.context.wake = wake
    cluster.network.heal()
    cluster.run_until(lambda: all(answers))
    assert [answer[0][0] for answer in answers] == [*range(1, 12)]


def test_a_script_that_its_leader_could_not_commit_has_done_nothing() -> None:
    cluster = healthy()
    old = leader_of(cluster)
    others = [name for name in cluster.nodes if name != old.name]
    cluster.network.stall([(old.name, name) for name in others])
    lost = ask(cluster, script(INCR, b"k"))
    cluster.run_until(lambda: any(cluster.nodes[name].replica.is_leader for name in others))
    new = next(cluster.nodes[name] for name in others if cluster.nodes[name].replica.is_leader)
    cluster.run_until(lambda: new.replica.status().role == "leader" and bool(lost))
    cluster.network.heal()
    cluster.run_until(cluster.converged)
    answers = ask(cluster, script(INCR, b"k"))
    cluster.run_until(lambda: bool(answers))
    assert answers == [[1]]


def test_script_cannot_call_commands_newer_than_the_cluster_version(monkeypatch) -> None:
    stop = Stop()
    monkeypatch.setitem(cluster_version.INTRODUCED_IN, Opcode.XADD, cluster_version.NEWEST + 1)
    completion = stop.add(script(b"return redis.call('XADD','s','*','a','b')"))
    stop.take()
    assert "before all members have been upgraded" in completion.answer[0].message
    assert stop.store.execute((int(Opcode.EXISTS), b"s")) == 0


def test_a_pipeline_of_scripts_may_be_spread_over_a_thousand_entries() -> None:
    stop = Stop(batch_commands_max=1)
    completion = stop.add(*[script(INCR, b"k")] * 1024)
    while stop.batches.needs_dry_run:
        stop.take()
    assert completion.answers == [list(range(1, 1025))]


def test_the_replies_that_a_pipeline_is_owed_are_bounded_across_entries() -> None:
    stop = Stop(batch_commands_max=1)
    completion = stop.add(*[script(b"return string.rep('x', 1e7)")] * 8)
    while stop.batches.needs_dry_run:
        stop.take()
    assert [type(result) for result in completion.answers[0]] == [bytes] * 6 + [ErrorReply] * 2


@pytest.mark.parametrize(
    ("size", "unknown_entries", "is_tried"), [(9, 0, False), (9, 1, True), (9000, 0, True)]
)
def test_a_linear_command_is_tried_unless_its_value_is_known_to_be_small(
    size, unknown_entries, is_tried
):
    stop = Stop()
    apply(stop.store, [command("RPUSH", "l", *range(size))])
    stop.add(*[command("LREM", "l", 1, "x")] * 10)
    stop.batches.weigh(stop.store, stop.store.applied_index + unknown_entries)
    assert stop.batches.needs_dry_run is is_tried


@pytest.mark.parametrize("guess", [2, 3])
def test_a_backlog_of_expired_keys_does_not_change_the_branch_of_a_transaction(guess):
    stop = Stop()
    apply(stop.store, [command("SET", key, 1, "PX", 1) for key in range(EXPIRE_SLICE_KEYS + 1)])
    condition = (b"m", int(CompareTarget.MODIFY_REVISION), 0, stop.store.revision + guess)
    stop.add(multi(command("SET", "m", 1)))
    chosen = stop.add((int(Opcode.TXN), 1, *condition, 1, 3, *command("INCRBY", "n", 100), 0))
    stop.add(script(b"redis.call('set', 'n', (redis.call('get', 'n') or 0) + 1)"))
    while stop.batches.needs_dry_run:
        stop.take()
    assert int(stop.store.execute(command("GET", "n"))) == 1 + 100 * chosen.answer[0][0]


@pytest.mark.parametrize(
    ("write", "is_refused"), [(command("SETRANGE", "k", 0, 1), True), (SET, False)]
)
def test_an_expiring_field_selects_no_branch_that_needs_a_dry_run(write, is_refused):
    stop = Stop()
    apply(stop.store, [(int(Opcode.SET_LEVEL), 4), command("HSET", "h", "f", 1, "stays", 1)])
    apply(stop.store, [command("SET", key, 1, "PX", 1) for key in range(EXPIRE_SLICE_KEYS)])
    apply(stop.store, [command("HPEXPIRE", "h", 1, "FIELDS", 1, "f")])
    condition = (b"h", int(CompareTarget.MODIFY_REVISION), 0, stop.store.revision)
    chosen = stop.add((int(Opcode.TXN), 1, *condition, 0, 1, len(write), *write))
    stop.take()
    assert stop.store.execute(GET) == (None if is_refused else b"1")
    assert ("not executed" in str(chosen.answer)) is is_refused
