"""The systemd units, and real nodes that report to a notification socket."""

import json
import os
import shutil
import subprocess
import sys

import pytest

from raftkv.admin.recovery_probes import STALL_S
from raftkv.backup.new_file import PARTIAL_SUFFIX
from raftkv.config.loader import SETTINGS
from raftkv.replica.runtime.stalls import APPLY_MS_MAX
from tests.support.cluster.processes import WAIT_S, RealCluster, node_environment, run_raftkv
from tests.support.cluster.wire import Wire
from tests.support.deploy.hosts import Hosts
from tests.support.deploy.systemd import UNITS, NotifySocket, commands, values
from tests.support.guides import blocks
from tests.support.programs import require_tool

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="systemd is for Linux"),
]

PROGRAM = "/opt/raftkv/bin/raftkv"
INSTALLED = os.path.join(os.path.dirname(sys.executable), "raftkv")

# A node whose reads of its data directory are slow until the file `go` exists.
SLOW_READS = """
import os, runpy, time

def slowly(*arguments, read=os.pread):
    deadline = time.monotonic() + 0.5
    while not os.path.exists("go") and time.monotonic() < deadline:
        time.sleep(0.02)
    return read(*arguments)

os.pread = slowly
runpy.run_module("raftkv", run_name="__main__")
"""


def analyze(*arguments):
    return subprocess.run(
        [require_tool("systemd-analyze"), *arguments],
        capture_output=True, text=True, timeout=WAIT_S, check=False,
    )  # fmt: skip


def test_systemd_accepts_the_units_without_a_warning(tmp_path):
    for unit in UNITS.iterdir():
        # The program must exist.
        (tmp_path / unit.name).write_text(unit.read_text().replace(PROGRAM, INSTALLED))
    done = analyze("verify", *tmp_path.iterdir())
    assert (done.returncode, done.stdout + done.stderr) == (0, "")


@pytest.mark.parametrize("unit", sorted(one.name for one in UNITS.glob("*.service")))
def test_systemd_rates_the_exposure_below_two_of_ten(unit):
    done = analyze("security", "--offline=true", "--threshold=20", UNITS / unit)
    assert done.returncode == 0, done.stdout + done.stderr


def test_the_watchdog_outlasts_the_longest_command():
    # The scripts of one transaction may take three times the limit of one.
    scripts_ms = 3 * SETTINGS["timing.script_timeout_ms"].kind.high
    assert APPLY_MS_MAX + scripts_ms < STALL_S * 1000
    for key in ("WatchdogSec", "TimeoutStartSec"):
        assert values("raftkv.service", key) == [f"{STALL_S:.0f}"]


def supervise(node):
    manager = NotifySocket(f"@raftkv-test-{os.urandom(8).hex()}")
    node.environment = {"NOTIFY_SOCKET": manager.name, "WATCHDOG_USEC": "400000"}
    return manager


def test_a_node_starts_and_feeds_the_watchdog_without_a_leader(tmp_path):
    with RealCluster(tmp_path, size=2) as cluster, supervise(cluster["n1"]) as manager:
        first, second = cluster.nodes
        first.spawn()
        assert "founding: waiting for n2" in manager.wait_for("READY", "1")["STATUS"]
        assert first.http("/livez")[0] == 200
        assert "no leader" in manager.wait_for("WATCHDOG", "1")["STATUS"]
        second.spawn()
        manager.wait_for("STATUS", "(leader|follower of n2).*")
        second.stop()
        assert manager.wait_for("STATUS", "not ready: no leader.*")["WATCHDOG"] == "1"
        manager.take()
        assert first.stop() == 0
        assert manager.take()[-1]["STOPPING"] == "1"


def test_a_slow_recovery_extends_the_start_timeout(tmp_path):
    (tmp_path / "slow_reads.py").write_text(SLOW_READS)
    with RealCluster(tmp_path, size=1) as cluster:
        (node,) = cluster.nodes
        node.start()
        cluster.wait_for_leader()
        node.stop()
        node.module = "slow_reads"
        with supervise(node) as manager:
            node.spawn()
            for _ in range(2):
                manager.wait_for("EXTEND_TIMEOUT_USEC")
            (tmp_path / "go").touch()
            manager.wait_for("READY", "1")


@pytest.mark.long  # repeats tests/unit/deploy/test_nightly_backup.py
def test_the_backup_service_keeps_the_newest_good_backups_of_each_cluster(tmp_path):
    unit = "raftkv-backup.service"
    etc, backups = tmp_path / "etc", tmp_path / "backups"
    etc.mkdir()
    backups.mkdir()
    old = [f"raftkv-200101{day:02}T030000Z.backup" for day in range(1, 16)]
    left_by_a_kill = backups / f".raftkv-0123{PARTIAL_SUFFIX}"
    left_by_a_kill.touch()

    killed_in_replay = tmp_path / "killed-in-replay"
    killed_in_replay.write_text(
        f'#!/bin/sh\ncase "$*" in *--replay*) exit 137; esac\nexec {INSTALLED} "$@"\n'
    )
    killed_in_replay.chmod(0o700)

    def run_service(program=INSTALLED, **changes):
        def local(text):
            return text.replace("/etc/raftkv", str(etc)).replace(PROGRAM, program)

        variables = dict(local(one).split("=", 1) for one in values(unit, "Environment"))
        # Whatever becomes of the profile, the commands must not fall back to the default ports.
        variables["RAFTKV_NODES"] = ",".join(cluster.addresses)
        return all(
            subprocess.run(
                list(map(local, command)), cwd=backups, timeout=3 * WAIT_S, check=False,
                env=node_environment() | variables | changes,
            ).returncode == 0
            for command in commands(unit)
        )  # fmt: skip

    def recorded_ms():
        with Wire(cluster.addresses[0]) as wire:
            wire.call("AUTH", "a-password")
            status = wire.call("RAFT", "STATUS")
        return status[status.index(b"raft_backup_time_ms") + 1]

    def names():
        return sorted(path.name for path in backups.glob("*.backup"))

    with RealCluster(tmp_path, size=1) as cluster:
        cluster.start()
        first = backups / "before-upgrade.backup"
        run_raftkv(
            "backup", "create", str(first), "--nodes", cluster.addresses[0], directory=tmp_path
        )
        for name in old:
            shutil.copy(first, backups / name)
        cluster.wait_for_leader().call("ACL", "SETUSER", "default", "resetpass", ">a-password")
        (etc / "password").write_text("a-password\n")
        profile = f'nodes = {json.dumps(cluster.addresses)}\npassword_file = "password"\n'
        (etc / "profile.toml").write_text(profile)
        assert not run_service(), "the key file is missing"
        assert names() == ["before-upgrade.backup", *old]
        run_raftkv("data-key", "add", str(etc / "backup.keys"), directory=tmp_path)
        before_ms = recorded_ms()
        assert not run_service(program=str(killed_in_replay))
        assert names() == ["before-upgrade.backup", *old]
        assert recorded_ms() == before_ms
        assert run_service()
        assert recorded_ms() > before_ms
        assert not left_by_a_kill.exists()
        *kept, new = names()
        assert kept == ["before-upgrade.backup", *old[2:]]
        assert not run_service(KEEP="0")
        assert {*kept, new} <= set(names())

        (node,) = cluster.nodes
        node.kill()
        shutil.rmtree(node.data_dir)
        cluster.start()
        cluster.wait_for_leader().call("ACL", "SETUSER", "default", "resetpass", ">a-password")
        real = names()
        run_service(KEEP=str(len(real) - 1))
        assert set(real) <= set(names())
    assert (backups / new).stat().st_size


@pytest.mark.long
def test_backups_are_private_and_an_entry_is_skipped_on_a_mount_point():
    (skip,) = blocks("Skip an entry that stops every node")
    with Hosts(nodes=1) as hosts:
        (node,) = hosts.nodes
        node.type("mkdir /var/lib/raftkv; mount -t tmpfs none /var/lib/raftkv")
        node.type(f"raftkv init --hosts {node.name} --dir new; raftkv install new/n1")
        node.type("raftkv set greeting hello; raftkv install new/backup")
        (backup,) = node.file("/var/backups/raftkv").glob("raftkv-*Z.backup")
        assert backup.stat().st_uid == int(node.type("id -u raftkv"))
        assert backup.stat().st_mode & 0o777 == 0o600

        node.type(f"systemctl stop raftkv; echo y | {skip}systemctl start raftkv")
        assert node.type("raftkv get greeting") == "hello\n"
