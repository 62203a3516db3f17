"""What real processes of each release have stored opens whole, and is protected from the start."""

from __future__ import annotations

import contextlib
import re
import shutil
from collections import Counter
from functools import partial

import pytest

from tests.support.cluster.old_data import (
    BACKUPS,
    ENCRYPTION,
    PASSWORD,
    SETTINGS,
    USERS,
    OldData,
    accepted,
    log_in,
)
from tests.support.cluster.processes import RealCluster, run_raftkv
from tests.support.cluster.wire import ReplyError, Wire
from tests.support.programs import require_commit
from tests.support.releases import FIRST_FORMATS, RELEASES, check_out
from tests.support.secret_files import write
from tests.support.threads import Threads

pytestmark = pytest.mark.slow

SOURCES = {"first": FIRST_FORMATS} | {name: one for name, one in RELEASES.items() if one.commit}
CASES = [
    *(f"{name}-plain" for name in SOURCES),
    *(f"{name}-encrypted" for name, one in SOURCES.items() if one.cluster_version >= ENCRYPTION),
]
# The release had no limit, so only the leader's file says that the store is full.
FULL = "limits.maxmemory=1"
WITHOUT_PASSWORD = [("SET", "intruder", "v"), ("GET", "early:string")]
RECOVERED = re.compile(r"recovered snapshot_index=(\d+) .*last_index=(\d+)")
PAST_THE_LIMIT = [("AUTH", PASSWORD), ("SET", "too much", "v")]


@contextlib.contextmanager
def hammered(nodes):
    """Send each node what it must refuse, from before its start until it says why."""
    refusals = Counter()

    def hammer(address, requests):
        while not threads.ended.wait(0.005):
            with contextlib.suppress(OSError), Wire(str(address)) as wire:
                for request in requests:
                    reply = wire.call(*request)
                    if request[0] != "AUTH":
                        assert isinstance(reply, ReplyError), f"{request} got {reply!r}"
                        refusals[address, str(reply).split()[0]] += 1

    def all_refuse():
        threads.check_alive()
        return all(refusals[node.client, word] for node in nodes for word in ("NOAUTH", "OOM"))

    threads = Threads(
        partial(hammer, node.client, requests)
        for node in nodes
        for requests in (WITHOUT_PASSWORD, PAST_THE_LIMIT)
    )
    with threads:
        yield
        nodes[0].cluster.wait_until(all_refuse, "the password and the limit apply")


def start_protected(cluster, nodes):
    """Start nodes together under a hammer, and then lift the limit; return the leader."""
    with hammered(nodes):
        for node in nodes:
            node.spawn(FULL)
    leader = cluster.wait_for_leader()
    with Wire(leader.client) as wire:
        assert wire.call("EXISTS", "intruder", "too much") == 0
        accepted(wire, "CONFIG", "SET", "maxmemory", 0)
    return leader


def check_works(cluster):
    """Check that the cluster reaches the newest version, takes writes and agrees."""
    cluster.wait_until_upgraded()
    for number, node in enumerate(cluster.nodes, 1):
        assert node.call("INCR", "new") == number
    cluster.wait_until_converged()


def open_directories(old, nodes):
    cluster = old.cluster
    old.reset_directories()
    leader = start_protected(cluster, nodes)
    old.load.check([leader.client])
    old.check_samples(leader.client)
    old.check_sessions(leader.client)
    old.check_leases_and_settings(leader.client)
    for node in cluster.others(*nodes):
        node.start()
    check_works(cluster)
    old.load.check(cluster.addresses)
    recovered = [RECOVERED.search(node.log_since_start()) for node in old.by_log_end]
    snapshots, ends = ([int(one[group]) for one in recovered] for group in (1, 2))
    assert 0 < min(snapshots) <= max(snapshots) < ends[0] < ends[1] < ends[2]
    for node in cluster.nodes:
        node.kill()


def restore(old, source, directory):
    directory.mkdir()
    with RealCluster(directory, overrides=old.cluster.overrides) as cluster:
        shutil.rmtree(directory)
        options = ["--dir", directory, "--base-port", cluster.base_port, *old.key_options]
        if old.key_file:
            options += ["--data-key-file", old.key_file]
        done = run_raftkv("restore", str(source), *map(str, options), directory=directory.parent)
        assert done.returncode == 0, done.stderr
        log_in(cluster)
        leader = start_protected(cluster, cluster.nodes)
        old.check_samples(leader.client)
        old.check_leases_and_settings(leader.client)
        check_works(cluster)


def import_export(old, directory):
    directory.mkdir()
    with RealCluster(directory, overrides=SETTINGS) as cluster:
        cluster.start()
        nodes = "--nodes=" + ",".join(cluster.addresses)
        done = run_raftkv("import", str(old.export), nodes, directory=directory)
        assert done.returncode == 0, done.stderr
        old.check_samples(cluster.wait_for_leader().client, is_export=True)
        check_works(cluster)


@pytest.mark.long_except("0.4.0-encrypted")
@pytest.mark.parametrize("case", CASES)
def test_the_data_of_a_release_opens_whole(case, tmp_path):
    name, _, kind = case.partition("-")
    commit, version = SOURCES[name]
    require_commit(commit)
    source = check_out(commit, tmp_path / "source")
    (tmp_path / "old").mkdir()
    with RealCluster(tmp_path / "old", overrides=SETTINGS) as cluster:
        old = OldData(cluster, source, version, is_encrypted=kind == "encrypted")
        old.write()
        # Once its many files have reached the disk, removing them takes seconds.
        shutil.rmtree(source)
        if version < USERS:
            password_file = write(tmp_path / "password", PASSWORD.encode())
            cluster.overrides += (f"security.password_file={password_file}",)
            log_in(cluster)
        open_directories(old, cluster.nodes)
        # Only one of these two has the last acknowledged writes.
        open_directories(old, old.by_log_end[:2])
    if version >= BACKUPS:
        restore(old, old.backup, tmp_path / "from backup")
        restore(old, old.archive, tmp_path / "from archive")
    if not old.key_file:
        import_export(old, tmp_path / "from export")
