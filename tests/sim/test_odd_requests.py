"""Odd requests take part in simulated runs, and a defect that they meet is found."""

import pytest

from raftkv.kv import store
from raftkv.kv.catalog.opcodes import Opcode
from tests.support.cases import long
from tests.support.sim.clients.odd_requests import takes_part
from tests.support.sim.cluster import Violation
from tests.support.sim.faults.versions import EVERY_SEEDS
from tests.support.sim.run import run_seed

pytestmark = pytest.mark.slow

# A cluster that starts with older members may never reach the version that the client needs.
SEEDS = [seed for seed in range(40) if takes_part(seed) and seed % EVERY_SEEDS != 1][:2]


@pytest.mark.parametrize("seed", [SEEDS[0], *long(SEEDS[1:])])
def test_odd_requests_break_no_promise(seed):
    assert run_seed(seed).faults["odd_requests"] > 0


def test_a_handler_that_expects_keys_in_utf_8_is_found(monkeypatch):
    delete = store._HANDLERS[Opcode.DEL]

    def delete_text(keyspace, command):
        for key in command[1:]:
            key.decode()
        return delete(keyspace, command)

    monkeypatch.setitem(store._HANDLERS, Opcode.DEL, delete_text)
    with pytest.raises(Violation, match=r"internal error|alarm"):
        run_seed(SEEDS[0])
