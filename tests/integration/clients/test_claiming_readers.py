"""XREADGROUP CLAIM on real nodes, as the restricted user `app`."""

import subprocess

import pytest

from tests.support.chaos.application import PYTHON
from tests.support.cluster.wire import Wire, encode, url_of
from tests.support.programs import require_application
from tests.support.repo import ROOT

pytestmark = pytest.mark.slow


def read(key, idle_ms):
    return f"XREADGROUP GROUP g c BLOCK 0 CLAIM {idle_ms} STREAMS {key} >".split()


@pytest.mark.long_except("resume")
@pytest.mark.parametrize("via", ["leader", "follower", "resume"])
def test_a_blocked_reader_gets_an_entry_once_it_can_be_claimed(production, via):
    with Wire(production.entry(via)) as reader, Wire(production.entry(via)) as other:
        assert reader.call("SELECT", 3) == other.call("SELECT", 3) == b"OK"
        other.call("XADD", via, 1, "f", "v")
        other.call("XGROUP", "CREATE", via, "g", 0)
        other.call(*read(via, 0))
        [[key, [[id_, _, idle_ms, deliveries]]]] = reader.call(*read(via, 300))
        assert (key.decode(), id_, deliveries) == (via, b"1-0", 1)
        assert idle_ms >= 300
        reader.socket.sendall(encode(*read(via, 3_600_000)))
        leader = production.wait_for_leader()
        production.wait_until(
            lambda: b"blocked_clients:1" in leader.call("INFO", "clients"), "the reader waits"
        )
        assert other.call("XNACK", via, "g", "SILENT", "IDS", 1, 1) == 1
        [[_, [[id_, _, _, deliveries]]]] = reader.read()
        assert (id_, deliveries) == (b"1-0", 1)


def test_faststream_receives_a_failed_message_again(production):
    require_application("faststream")
    script, address = ROOT / "tests/support/client/faststream_app.py", production.entry("resume")
    output = subprocess.check_output([PYTHON, script, url_of(address), "jobs"], timeout=60)
    assert output.split() == [b"job"] * 3
    with Wire(address) as wire:
        assert wire.call("XPENDING", "jobs", "g")[0] == 0
