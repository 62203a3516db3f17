"""Requests that wait: for a quorum, an index or a dry run."""

from __future__ import annotations

import pytest

from raftkv.config.schema import Limits
from raftkv.kv.apply.registry import SLICED_HANDLERS
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.replica.search_runner import SearchRunner
from raftkv.seams import Failure
from raftkv.search.requests import Reader
from tests.support.kv.commands import command
from tests.support.replica.fakes import FakeCompletion
from tests.support.sim.healthy_cluster import call, healthy, submit, write
from tests.support.sim.planted.registry import patched

READER = Reader(2, None, b"reader", None)
SLICED = {
    Opcode.KEYS: (b"*",),
    Opcode.COUNTKEYSINSLOT: (0,),
    Opcode.KV_GET_AT: (b"k", 0),
    Opcode.KV_RANGE: (b"", b"", 10, None, 0),
    Opcode.FT_SEARCH: (b"idx", b"*", READER),
    Opcode.FT_AGGREGATE: (b"idx", b"*", READER),
    Opcode.FT_CURSOR: (b"idx", b"", b"READ", b"1", READER),
    Opcode.FT_HYBRID: (b"idx", b"*", b"SEARCH", b"VSIM", b"@v", b"$v", READER),
    Opcode.FT_INFO: (b"idx", READER),
}


@pytest.mark.parametrize("opcode", SLICED_HANDLERS, ids=lambda opcode: opcode.name)
def test_a_leader_that_is_cut_off_answers_no_read_of_the_whole_store(opcode):
    cluster = healthy(11)
    leader = cluster.leader()

    def read():
        completion = FakeCompletion()
        leader.replica.reads.read_sliced(
            (int(opcode), *SLICED[opcode]), completion, linearizable=True
        )
        cluster.run_until(lambda: bool(completion.answers))
        return completion.answer

    assert isinstance(read(), list)
    cluster.network.stall((leader.name, name) for name in cluster.nodes if name != leader.name)
    assert isinstance(read(), Failure)


@pytest.mark.pure
def test_a_search_omits_a_key_that_became_overdue_while_it_waited_for_its_index():
    cluster = healthy(11)
    replica, slot = cluster.leader().replica, FakeCompletion()
    index = command("FT.CREATE", "idx", "SCHEMA", "color", "TAG")
    call(cluster, replica.writes.propose, [index])
    cluster.run(500)
    for node in cluster.nodes.values():
        node.sync_delay_ms = 100
    # After one slow sync, the next ones no longer block reads.
    write(cluster)
    call(cluster, replica.writes.propose, [command("HSET", "doc", "color", "red")])
    expiring = submit(replica.writes.propose, [command("PEXPIRE", "doc", 1)])
    cluster.run(20)
    with patched(SearchRunner, _work=lambda _: None):
        search = (int(Opcode.FT_SEARCH), *SLICED[Opcode.FT_SEARCH])
        replica.reads.read_sliced(search, slot, linearizable=True)
        cluster.run_until(lambda: bool(expiring))
    cluster.run_until(lambda: bool(slot.answers))
    assert b"".join(slot.answer[0]) == b"*1\r\n:0\r\n"


@pytest.mark.slow
def test_large_writes_that_queue_for_dry_runs_keep_their_chunks():
    limits = Limits(batch_bytes_max=2048, append_bytes_max=65536)
    cluster = healthy(11, limits=limits)
    propose, document = cluster.leader().replica.writes.propose, b'"%b"' % (b"x" * 3000)
    for node in cluster.nodes.values():
        node.sync_delay_ms = 5
    script = command("EVAL", "redis.call('SET', 'k', string.rep('x', 3000))", 0)
    answers = [submit(propose, [command("JSON.SET", key, "$", document)]) for key in range(30)]
    for _ in range(150):
        submit(propose, [script])
    cluster.run_until(lambda: all(answers))
    assert answers == [[["OK"]]] * 30
