"""A linearizable read waits for a quorum, whichever way it is executed."""

from __future__ import annotations

import pytest

from raftkv.kv.apply.registry import SLICED_HANDLERS
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.seams import Failure
from raftkv.search.requests import Reader
from tests.support.replica.fakes import TestSlot
from tests.support.sim.healthy_cluster import healthy

READER = Reader(2, None, b"default", None)
SLICED = {
    Opcode.KEYS: (b"*",),
    Opcode.COUNTKEYSINSLOT: (0,),
    Opcode.KV_GET_AT: (b"k", 0),
    Opcode.KV_RANGE: (b"", b"", 10, None, 0),
    Opcode.FT_SEARCH: (b"idx", b"*", READER),
    Opcode.FT_INFO: (b"idx", READER),
}


@pytest.mark.parametrize("opcode", SLICED_HANDLERS, ids=lambda opcode: opcode.name)
def test_a_leader_that_is_cut_off_answers_no_read_of_the_whole_store(opcode):
    cluster = healthy(11)
    leader = cluster.leader()

    def read():
        completion = TestSlot()
        leader.replica.reads.read_sliced(
            (int(opcode), *SLICED[opcode]), completion, linearizable=True
        )
        cluster.run_until(lambda: bool(completion.answers))
        return completion.answer

    assert isinstance(read(), list)
    cluster.network.stall((leader.name, name) for name in cluster.nodes if name != leader.name)
    assert isinstance(read(), Failure)
