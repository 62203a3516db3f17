"""The export and import of release 0.2.0 against a cluster of this version."""

import subprocess
import sys

import pytest

from raftkv import Client
from tests.support.cluster.processes import (
    PATIENT,
    WAIT_S,
    RealCluster,
    node_environment,
    run_raftkv,
)
from tests.support.programs import require_release

pytestmark = pytest.mark.slow

WRITES = [
    ("SET", "string", "v", "EX", 9000),
    ("HSET", "hash", "f", "v"),
    ("RPUSH", "list", *range(3000)),
    ("SADD", "set", *range(3000)),
    ("ZADD", "zset", 1, "a"),
    ("XADD", "stream", "1-1", "f", "v"),
    ("XGROUP", "CREATE", "stream", "g", 0),
    ("XREADGROUP", "GROUP", "g", "c", "STREAMS", "stream", ">"),
]


@pytest.mark.long  # repeats tests/unit/cli/commands/migrate/test_export_databases.py
def test_the_old_export_is_complete_and_the_old_import_fails_openly(tmp_path):
    environment = {
        **node_environment(),
        "PYTHONPATH": str(require_release("0.2.0", tmp_path / "source")),
    }

    def run_old(*arguments):
        return subprocess.run(
            [sys.executable, "-m", "raftkv", *arguments], cwd=tmp_path, env=environment,
            capture_output=True, text=True, timeout=WAIT_S, check=False,
        )  # fmt: skip

    with RealCluster(tmp_path / "cluster", overrides=PATIENT) as cluster:
        cluster.start_upgraded()
        address = cluster.wait_until_settled().client
        with Client(address) as zero, Client(f"redis://{address}/3") as three:
            lease = zero.execute("KV", "LEASE", "GRANT", 600_000)
            for client in (zero, three):
                for write in [*WRITES, ("KV", "SET", "lock", "me", "LEASE", lease)]:
                    client.execute(*write)
            files = ("old.jsonl", "old.resp")
            for file in files:
                exported = run_old("export", file, "-n", address)
                assert exported.returncode == 0, exported.stderr
            for file in files:
                zero.execute("FLUSHALL")
                refused = run_old("import", file, "-n", address)
                assert (refused.returncode, three.dbsize()) == (1, 0)
                assert "reserved for other databases" in refused.stdout + refused.stderr
                zero.execute("FLUSHALL")
                assert run_raftkv("import", file, "-n", address, directory=tmp_path).returncode == 0
                for client in (zero, three):
                    assert sorted(client.execute("KEYS", "*")) == [
                        b"hash", b"list", b"set", b"stream", b"string", b"zset"
                    ]  # fmt: skip
                    assert (client.llen("list"), client.scard("set")) == (3000, 3000)
                    assert client.execute("XPENDING", "stream", "g")[0] == 1
