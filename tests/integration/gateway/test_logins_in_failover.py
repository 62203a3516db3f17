"""What the logins of many users cost a real cluster whose leader dies."""

import contextlib

import pytest

from tests.support.cluster.gateways import serving
from tests.support.cluster.processes import RealCluster
from tests.support.cluster.wire import Wire
from tests.support.repo import ROOT

pytestmark = pytest.mark.slow

# Makes the slow hash cheap, and writes one byte for each call.
COUNTER = """
import hashlib
def scrypt(*args, original=hashlib.scrypt, **options):
    with open({path!r}, "ab") as file:
        file.write(b".")
    return original(*args, **options | dict(n=2))
hashlib.scrypt = scrypt
"""


def test_resumed_users_cost_no_slow_hash_and_keep_their_floors(tmp_path):
    hashes = tmp_path / "hashes"
    (tmp_path / "sitecustomize.py").write_text(COUNTER.format(path=str(hashes)))
    with RealCluster(tmp_path / "cluster") as cluster, contextlib.ExitStack() as stack:
        for node in cluster.nodes:
            node.environment["PYTHONPATH"] = f"{tmp_path}:{ROOT}"
        cluster.start_upgraded()
        leader = cluster.wait_until_settled()
        leader.call("SET", "k", "secret")
        (old,) = leader.call("KV", "REVISIONS", "k")
        leader.call("DEL", "k")
        gateway, _ = stack.enter_context(serving([node.client for node in cluster.nodes]))
        wires = {
            b"u%d" % number: stack.enter_context(Wire(gateway.address)) for number in range(15)
        }
        for name, wire in wires.items():
            leader.call("ACL", "SETUSER", name, "on", b">pw-" + name, "~*", "+@all")
            assert wire.call("AUTH", name, b"pw-" + name) == b"OK"
        leader.call("SET", "k", "new")
        cluster.wait_until_converged()
        before = len(hashes.read_bytes())
        assert before >= len(wires)

        leader.kill()
        for name, wire in wires.items():
            assert wire.pipeline([("GET", "k"), ("ACL", "WHOAMI")]) == [b"new", name]
            assert "is compacted" in str(wire.call("KV", "GET", "k", "REV", old))
        assert len(hashes.read_bytes()) == before
