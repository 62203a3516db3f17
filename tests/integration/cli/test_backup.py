"""`raftkv backup` against real nodes that use TLS, proxy writes and encrypt their files."""

from __future__ import annotations

import contextlib
import json
import shutil
import signal

import pytest

from raftkv import Client
from raftkv.backup.archive import MANIFEST_NAME, read_manifest
from raftkv.backup.offline.replay import Moment
from raftkv.backup.offline.skip_entry import record_skip
from raftkv.backup.restore import state_at
from raftkv.backup.source import open_backups
from raftkv.errors import CommandError
from raftkv.storage.encryption_keys import NO_KEYS, add_data_key, load_data_keys
from raftkv.testing import LocalCluster
from tests.support.backups import sample
from tests.support.cli.runner import run_command
from tests.support.cluster import tls
from tests.support.cluster.processes import WAIT_S, RealCluster, node_environment, running_raftkv
from tests.support.cluster.wire import Wire
from tests.support.kv.commands import parsed
from tests.support.programs import require_release

pytestmark = pytest.mark.slow
LIBRARY = "#!lua name=tools\nredis.register_function('one', function() return 1 end)"


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    directory = tmp_path_factory.mktemp("backup")
    add_data_key(str(directory / "data.keys"))
    settings = (f"security.data_key_file={directory / 'data.keys'}", "writes.on_follower=proxy")
    with RealCluster(directory, overrides=settings) as cluster:
        tls.encrypt(cluster, tls.make_certificates(directory / "certificates"))
        cluster.start_upgraded()
        yield cluster


@pytest.fixture
def client(cluster):
    with Client(cluster.addresses, deadline_s=WAIT_S) as opened:
        opened.execute("FLUSHALL")
        yield opened


def waiver(command, environment):
    """The shared cluster encrypts its data. Release 0.7.0 writes readable files unasked."""
    return ["--allow-unencrypted"] * (command != "record" and "PYTHONPATH" not in environment)


def backup(*words, nodes, **environment):
    words = [
        "backup",
        *map(str, words),
        *waiver(words[0], environment),
        "--nodes",
        nodes,
        "--deadline",
        str(WAIT_S),
    ]
    result = run_command(words, env=environment)
    assert isinstance(result.exception, SystemExit | None), result.exception
    return result


@contextlib.contextmanager
def following(directory, nodes, *words, **environment):
    command = ["backup", "follow", directory, *words, "--nodes", nodes, "--interval", "0.02"]
    command += waiver("follow", environment)
    options = {"env": node_environment() | environment, "cwd": directory.parent}
    with (
        directory.with_suffix(".log").open("ab") as log,
        running_raftkv(*command, stdout=log, stderr=log, **options) as process,
    ):
        yield process


def wait_for_archive(cluster, directory):
    status = cluster.wait_until(lambda: cluster.wait_for_leader().status(), "the leader's status")
    revision = status["revision"]

    def is_archived():
        spans = (directory / MANIFEST_NAME).exists() and read_manifest(directory, NO_KEYS).spans
        return spans and spans[-1].revision >= revision

    cluster.wait_until(is_archived, f"revision {revision} in the archive")


def test_a_backup_through_tls_and_a_follower_has_everything(cluster, client, tmp_path):
    client.set(b"\xff\x00binary", bytes(range(256)) * 4000)
    client.execute("SET", "soon", "gone", "EX", 3600)
    client.execute("FUNCTION", "LOAD", "REPLACE", LIBRARY)
    client.execute("SCRIPT", "LOAD", "return 1")
    client.execute("ACL", "SETUSER", "reader", "on", ">secret", "+get", "~*")
    client.execute("KV", "LEASE", "GRANT", 600_000)
    path, key_file = tmp_path / "b", tmp_path / "keys"
    add_data_key(str(key_file))
    cacert = cluster.directory / "certificates" / "ca.pem"
    nodes = tls.address_of(cluster.followers()[0])
    result = backup("create", path, "--key-file", key_file, "--cacert", cacert, nodes=nodes)
    assert result.exit_code == 0, result.stderr
    assert path.stat().st_mode & 0o777 == 0o600
    shown = run_command(["backup", "inspect", str(path), "--key-file", str(key_file), "--json"])
    found = json.loads(shown.stdout)
    assert (found["keys"], found["expiring"], found["leases"], found["scripts"]) == (2, 1, 1, 1)
    assert found["libraries"] == ["tools"]
    assert "reader" in found["users"]
    store = open_backups(str(path), load_data_keys(str(key_file)))[0].load()
    assert store.find(b"\xff\x00binary")[0] == bytes(range(256)) * 4000

    client.set("later", "1")
    piped = backup("create", "-", nodes=cluster.addresses[0])
    assert "3 keys" in piped.stderr
    assert "3 keys" in run_command(["backup", "verify", "-"], input=piped.stdout_bytes).stdout
    assert backup("create", path, "--force", nodes=cluster.addresses[1]).exit_code == 0
    assert open_backups(str(path), NO_KEYS)[0].header.meta.keys == 3


def test_only_an_administrator_who_may_read_all_keys_gets_anything(cluster, client, tmp_path):
    rules = {
        "operator": ("%R~*", "+raft|backup", "+acl|list", "+raft|members"),
        "some-keys": ("+@all", "~app:*"),
        "writer": ("+@all", "%W~*"),
        "no-admin": ("+@all", "-@admin", "~*"),
        "only-raft": ("+raft", "~*"),
    }
    for user, rule in rules.items():
        client.execute("ACL", "SETUSER", user, "reset", "on", ">secret", *rule)
    cluster.wait_until_converged()
    address = cluster.addresses[0]
    for user in rules:
        path = tmp_path / user
        result = backup("create", path, "--user", user, nodes=address, RAFTKV_PASSWORD="secret")
        assert path.exists() == (user == "operator") != ("NOPERM" in result.stderr), result.stderr
    with Wire(address) as wire:
        assert wire.call("AUTH", "some-keys", "secret") == b"OK"
        for words in (("READ", 1, 0), ("LOG", 1)):
            assert "NOPERM" in str(wire.call("RAFT", "BACKUP", *words))
    with Wire(address) as wire:
        wire.call("MULTI")
        assert "not allowed inside a transaction" in str(wire.call("RAFT", "BACKUP", "BEGIN"))
    with pytest.raises(CommandError, match="not allowed from script"):
        client.execute("EVAL", "return redis.call('RAFT', 'BACKUP', 'LOG', '1')", 0)

    archive = tmp_path / "archive"
    with following(archive, address, "--user", "operator", RAFTKV_PASSWORD="secret") as process:
        client.set("before", "1")
        wait_for_archive(cluster, archive)
        client.execute("ACL", "SETUSER", "operator", "resetkeys")
        client.set("after", "1")
        assert process.wait(WAIT_S) == 1
    assert "NOPERM" in archive.with_suffix(".log").read_text()
    store = state_at(open_backups(str(archive), NO_KEYS)).store
    assert store.execute(parsed("MGET before after")) == [b"1", None]


def test_a_user_who_is_switched_off_gets_nothing_more(cluster, client):
    client.execute("ACL", "SETUSER", "leaver", "on", ">secret", "+@all", "~*", "&*")
    cluster.wait_until_converged()
    with Wire(cluster.addresses[0]) as wire:
        assert wire.call("AUTH", "leaver", "secret") == b"OK"
        assert "NOPERM" not in str(wire.call("RAFT", "BACKUP", "LOG", 1))
        client.execute("ACL", "SETUSER", "leaver", "off")
        cluster.wait_until_converged()
        with pytest.raises(ConnectionError):
            wire.call("RAFT", "BACKUP", "LOG", 1)


def test_a_node_that_does_not_know_the_users_yet_is_passed_over(cluster, client, tmp_path):
    client.execute("ACL", "SETUSER", "nightly", "on", ">secret", "+@admin", "%R~*")
    (tmp_path / "empty").mkdir()
    with RealCluster(tmp_path / "empty") as unfounded:
        empty = unfounded.nodes[0]
        empty.start()
        words = ("create", tmp_path / "b", "--user", "nightly")
        nodes = ",".join([empty.client, *cluster.addresses])
        refused = backup(*words, nodes=nodes, RAFTKV_PASSWORD="wrong")
        result = backup(*words, nodes=nodes, RAFTKV_PASSWORD="secret")
    assert (refused.exit_code, refused.stderr.count("WRONGPASS")) == (1, 1)
    assert result.exit_code == 0, result.stderr


def test_follow_survives_kills_and_inspect_finds_the_moment_before_a_flush(
    cluster, client, tmp_path
):
    archive = tmp_path / "archive"
    leader = cluster.wait_for_leader()
    with following(archive, leader.client):
        wait_for_archive(cluster, archive)
        for _ in range(50):
            client.incr("n")
    with following(archive, leader.client) as process:
        client.incr("n")
        wait_for_archive(cluster, archive)
        leader.kill()
        client.incr("n")
        client.execute("EVAL", "redis.call('FLUSHALL'); redis.call('SET', 'n', 'after')", 0)
        wait_for_archive(cluster, archive)
        process.send_signal(signal.SIGTERM)
        assert process.wait(WAIT_S) == 0
    assert "lag 0 entries" in archive.with_suffix(".log").read_text()
    lines = run_command(["backup", "inspect", str(archive), "--json"]).stdout.splitlines()
    (flush,) = (one for one in map(json.loads, lines) if "at" in one)
    assert flush["command"] == "FLUSHALL in a script"
    backups = open_backups(str(archive), NO_KEYS)
    assert len(backups) == 1
    assert state_at(backups, Moment(flush["at"])).store.find(b"n")[0] == b"52"
    assert state_at(backups).store.find(b"n")[0] == b"after"


def test_follow_reports_the_missing_span_and_refuses_another_cluster(cluster, tmp_path):
    archive = tmp_path / "archive"
    (tmp_path / "single").mkdir()
    with RealCluster(
        tmp_path / "single", size=1, overrides=["limits.snapshot_keep_log_bytes=0"]
    ) as single:
        single.start()
        (node,) = single.nodes
        node.call("SET", "n", 1)
        assert backup("follow", archive, "--once", nodes=node.client).exit_code == 0
        # A restart ends the node's wait for the reader.
        node.kill()
        single.start()
        for _ in range(2):
            node.call("INCR", "n")
        node.call("RAFT", "SNAPSHOT")
        result = backup("follow", archive, "--once", "--json", nodes=node.client)
    events = {one["event"]: one for one in map(json.loads, result.stdout.splitlines())}
    gap, new, progress = events["gap"], events["backup"], events["progress"]
    assert (gap["after_revision"], gap["before_revision"]) == (1, 3)
    assert (new["revision"], progress["revision"], progress["lag_entries"]) == (3, 3, 0)
    result = backup("follow", archive, nodes=cluster.addresses[0])
    assert result.exit_code == 1
    assert "but this is cluster" in result.stderr


@pytest.mark.parametrize("accident", ["skip", "disk copy"])
def test_follow_keeps_the_history_that_the_cluster_has_left(tmp_path, accident):
    archive = tmp_path / "archive"
    with RealCluster(tmp_path, size=1) as single, following(archive, single.addresses[0]):
        single.start_upgraded()
        (node,) = single.nodes
        node.call("SET", "balance", 100)
        wait_for_archive(single, archive)
        single.wait_until(lambda: node.status()["archive_time_ms"], "the archive's first report")
        shutil.copytree(node.data_dir, tmp_path / "copy")
        node.call("INCRBY", "balance", 5000)
        status = node.status()
        node.call("INCRBY", "balance", 7)
        wait_for_archive(single, archive)
        node.kill()
        if accident == "skip":
            record_skip(str(node.data_dir), (status["applied_index"], status["term"]))
        else:
            shutil.rmtree(node.data_dir)
            (tmp_path / "copy").rename(node.data_dir)
        single.start()
        wait_for_archive(single, archive / "history-2")
        balances = [node.call("INCR", "balance") for _ in range(4)]
        wait_for_archive(single, archive / "history-2")
    assert "left the archived history" in archive.with_suffix(".log").read_text()
    backups = open_backups(str(archive), NO_KEYS)
    assert int(state_at(backups).store.find(b"balance")[0]) == balances[-1] < 5000
    assert state_at(open_backups(str(archive), NO_KEYS, 1)).store.find(b"balance")[0] == b"5107"


def test_follow_leaves_a_frozen_node_and_reads_a_changed_password(cluster, client, tmp_path):
    archive, password = tmp_path / "archive", tmp_path / "password"
    rules = ("on", "%R~*", "+raft|backup", "+acl|list", "+raft|members")
    client.execute("ACL", "SETUSER", "archiver", ">old", *rules)
    password.write_text("old\n")
    cluster.wait_until_converged()
    feeder = cluster.followers()[0]
    with following(archive, feeder.client, "--user", "archiver", "--password-file", password):
        wait_for_archive(cluster, archive)
        client.execute("ACL", "SETUSER", "archiver", "resetpass", ">new")
        password.write_text("new\n")
        cluster.wait_until_converged()
        feeder.pause()
        client.set("after", "1")
        wait_for_archive(cluster, archive)
    assert len(open_backups(str(archive), NO_KEYS)) == 1


def test_nothing_is_saved_from_two_clusters_or_from_one_that_is_not_pinned(cluster, tmp_path):
    (tmp_path / "other").mkdir()
    with RealCluster(tmp_path / "other", size=1) as other:
        other.start()
        ids = [one.nodes[0].call("HELLO", "CLUSTERID").decode() for one in (cluster, other)]
        both = ",".join([*other.addresses, *cluster.addresses])
        for words in (("create", tmp_path / "b"), ("follow", tmp_path / "a", "--once")):
            for result in (
                backup(*words, nodes=both),
                backup(*words, "--cluster-id", ids[0], nodes=other.addresses[0]),
            ):
                assert result.exit_code == 1
                assert all(one in result.stderr for one in ids), result.stderr
        assert not [*tmp_path.glob("b"), *tmp_path.glob("a/*")]
        # A pinned archive goes on beside a stranger, because the log does not wait.
        result = backup("follow", tmp_path / "a", "--once", "--cluster-id", ids[0], nodes=both)
        assert (result.exit_code, ids[1] in result.stderr) == (0, True)
    assert open_backups(str(tmp_path / "a"), NO_KEYS)[0].header.cluster_id == ids[0]


def test_a_short_log_that_is_slow_to_replay_gets_a_new_base(cluster, client, tmp_path):
    archive = tmp_path / "archive"
    client.execute("ZADD", "scores", *(number // 2 for number in range(20_000)))
    with following(archive, cluster.addresses[0], "--base-after", "1mb"):
        wait_for_archive(cluster, archive)
        for _ in range(300):
            client.execute("ZUNIONSTORE", "sum", 2, "scores", "scores")
            if len(list(archive.glob("backup-*"))) > 1:
                break
        cluster.wait_until(lambda: len(list(archive.glob("backup-*"))) > 1, "a second base")


def test_follow_takes_up_a_new_key_and_stops_if_its_key_is_removed(cluster, client, tmp_path):
    archive, key_file = tmp_path / "archive", tmp_path / "keys"

    def wait_for_newest_key():
        keys = load_data_keys(str(key_file))

        def is_used():
            client.incr("n")
            bases = list(archive.glob("backup-*"))
            return bases and open_backups(str(max(bases)), keys)[0].header.key_id == keys.newest_id

        cluster.wait_until(is_used, "a base with the newest key")

    add_data_key(str(key_file))
    with following(
        archive, cluster.addresses[0], "--key-file", key_file, "--keep", "1s"
    ) as process:
        wait_for_newest_key()
        add_data_key(str(key_file))
        wait_for_newest_key()
        key_file.unlink()
        add_data_key(str(key_file))
        assert process.wait(WAIT_S) == 1
    assert "is encrypted with key" in archive.with_suffix(".log").read_text()


@pytest.mark.long  # repeats tests/unit/backup/test_upkeep.py
def test_files_of_0_7_0_are_continued_and_its_nodes_are_followed(tmp_path):
    source, archive = require_release("0.7.0", tmp_path / "source"), tmp_path / "archive"
    with RealCluster(tmp_path, size=1) as old:
        (node,) = old.nodes
        node.environment = {"PYTHONPATH": str(source)}
        old.start()
        for environment in (node.environment, {}, {}):
            node.call("INCR", "n")
            with following(archive, node.client, **environment):
                wait_for_archive(old, archive)
                node.call("INCR", "n")
                wait_for_archive(old, archive)
    assert run_command(["backup", "verify", str(archive), "--strict", "--replay"]).exit_code == 0
    backups = open_backups(str(archive), NO_KEYS)
    for revision in range(1, 7):
        assert int(state_at(backups, Moment(revision)).store.find(b"n")[0]) == revision


def test_a_witness_refuses_and_the_command_finds_a_data_node(tmp_path):
    with LocalCluster(3, witnesses=1) as local:
        witness = local.addresses["n3"]
        with Client(local.addresses["n1"], deadline_s=WAIT_S) as client:
            client.set("k", "v")
        with Wire(witness) as wire:
            for words in (("BEGIN",), ("READ", 1, 0), ("LOG", 1)):
                assert "is a witness" in str(wire.call("RAFT", "BACKUP", *words))
        found = json.loads(backup("create", tmp_path / "b", "--json", nodes=witness).stdout)
    assert found["node"] != "n3"
    assert found["keys"] == 1


def test_a_backup_can_count_only_once_it_is_stored(cluster, client):
    def recorded_ms():
        return cluster.wait_for_leader().status(WAIT_S)["backup_time_ms"]

    def record(data):
        words = ["backup", "record", "-", "--json", "--nodes", nodes, "--deadline", str(WAIT_S)]
        return run_command(words, input=data)

    client.set("key", "value")
    nodes, before_ms = ",".join(cluster.addresses), recorded_ms()
    created = backup("create", "-", nodes=nodes)
    assert created.exit_code == 0
    for wrong in (b"", created.stdout_bytes[:-1], sample().backup(NO_KEYS)):
        result = record(wrong)
        assert (result.exit_code, type(result.exception)) == (1, SystemExit)
    assert recorded_ms() == before_ms
    assert record(created.stdout_bytes).exit_code == 0
    taken_ms = recorded_ms()
    assert taken_ms > before_ms
    assert record(created.stdout_bytes).exit_code == 0
    assert recorded_ms() == taken_ms
    client.set("key", "later")
    assert backup("create", "-", "--record", nodes=nodes).exit_code == 0
    assert recorded_ms() > taken_ms
