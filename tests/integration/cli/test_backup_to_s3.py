"""Backups to a real S3 server: step by step with a fake node, then with real processes."""

from __future__ import annotations

import contextlib
import json
import os
import random
import re
import shutil
import signal
import subprocess
import threading
from collections import Counter
from functools import partial

import pytest

from raftkv.backup.archive_writer import ArchiveWriter
from raftkv.backup.follow import ArchiveFollower, Followed, Policy, Stalled
from raftkv.backup.offline.replay import Moment
from raftkv.backup.records import BackupError
from raftkv.backup.restore import state_at
from raftkv.backup.s3 import bucket, publisher, tree_writer, working_copy
from raftkv.backup.s3.bucket import ObjectStoreError, OutageError, Prefix
from raftkv.backup.s3.cache import Receipt
from raftkv.backup.s3.index import INDEX_NAME
from raftkv.backup.s3.new_object import PART_BYTES, new_object
from raftkv.backup.s3.working_copy import StaleCopyError, WorkingCopy
from raftkv.backup.source import locate, open_backups
from raftkv.backup.verification import verify_history
from raftkv.errors import DamagedDataError
from raftkv.storage.encryption_keys import add_data_key, load_data_keys
from tests.support.backups import LoggedStore, StoreNodes, flip_bit, sample, sample_keys
from tests.support.cases import rest_long
from tests.support.cli.runner import run_command
from tests.support.cluster.processes import WAIT_S, running_raftkv
from tests.support.cluster.tmpfs import mount
from tests.support.object_store import (
    BUCKET,
    FaultyProxy,
    Refusal,
    like_b2,
    like_ceph,
    like_google,
    object_store,
)
from tests.support.repo import GOLDEN
from tests.support.waiting import wait_until

# A new SeaweedFS delays writes for up to 15 s; the cluster starts meanwhile.
pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("store", "production")]
KEYS = sample_keys()


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    with object_store(tmp_path_factory.mktemp("store")) as running:
        yield running


@pytest.fixture(autouse=True)
def proxy(store, monkeypatch, tmp_path):
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("CACHE_DIRECTORY", str(tmp_path / "cache"))
    monkeypatch.setattr(bucket, "ATTEMPTS", 1)
    monkeypatch.setattr(bucket, "PAUSE_S_MIN", 0.01)
    monkeypatch.setattr(working_copy, "TAKEOVER_S", 0)
    with FaultyProxy(store) as running:
        for name, value in running.store.environment.items():
            monkeypatch.setenv(name, value)
        yield running


@pytest.fixture
def prefix(proxy, tmp_path):
    with contextlib.closing(Prefix(f"s3://{BUCKET}/{tmp_path.name}")) as opened:
        yield opened


def raftkv(*words, code=0, **environment):
    result = run_command(list(map(str, words)), env=environment)
    assert isinstance(result.exception, SystemExit | None), result.exc_info
    assert result.exit_code == code, result.stdout + result.stderr
    return result.stdout + result.stderr


def nothing(*_arguments):
    return None


def cold(name):
    refusal = Refusal(403, "InvalidObjectState")
    return lambda request: refusal if request.method == "GET" and name in request.path else None


def two_of_three_fail(proxy):
    def fault(request):
        if len(proxy.requests) % 3 == 1 and "Range" in request.headers:
            return "cut"
        return Refusal(503, "SlowDown") if len(proxy.requests) % 3 else None

    return fault


def restored(prefix):
    """Return the newest state of an archive that is intact and has no gap."""
    history = open_backups(prefix.url, KEYS)
    verdict = verify_history(history, replays=True)
    assert (verdict.problems, history.warnings, history.deleted) == ([], [], [])
    assert len(verdict.runs) == 1
    return state_at(history).store


class Machine:
    """The parts of `follow`, without its thread. A base is taken every five entries."""

    def __init__(self, prefix, nodes, cache):
        os.environ["CACHE_DIRECTORY"] = str(cache)
        self.nodes, self.copy = nodes, WorkingCopy(prefix)
        self.tree, self.writer = tree_writer.TreeWriter(prefix), None
        self.publisher = publisher.Publisher(self.copy, self.tree, KEYS)

    def start(self):
        if not self.copy.is_usable(KEYS):
            self.copy.fetch(self.tree, KEYS)
        self.writer = ArchiveWriter(self.copy.directory, KEYS)
        clocks = {"now_s": lambda: self.nodes.logged.time_ms / 1000, "wall_ms": lambda: 0}
        self.follower = ArchiveFollower(self.nodes, self.writer, Policy(keep_ms=20_000), **clocks)
        self.publisher.claim()
        return self

    def close(self):
        self.copy.close()
        if self.writer:
            self.writer.close()

    def write(self, count=1, *, publishes=True):
        for _ in range(count):
            self.nodes.logged.write("INCR n")
            while not isinstance(found := self.follower.step(), Followed) or found.lag_entries:
                pass
            if publishes:
                self.publisher.publish(0, self.tree.commit)

    def tidy(self, keep_ms=10**9):
        while self.publisher.send_more():
            pass
        self.publisher.prune(self.nodes.logged.time_ms - keep_ms, nothing)
        self.publisher.audit(nothing)
        self.publisher.publish(0, nothing)
        while self.tree.garbage:
            self.tree.prefix.delete(self.tree.garbage.pop())


@pytest.fixture
def nodes():
    return StoreNodes(sample())


@pytest.fixture
def machine(prefix, nodes, tmp_path, monkeypatch):
    """Starts or restarts `follow` on the named machine, with tiny pieces."""
    monkeypatch.setattr(publisher, "TAIL_BYTES", 200)
    monkeypatch.setattr(publisher, "PIECE_BYTES", 1000)
    monkeypatch.setattr(tree_writer, "CHANGES_MAX", 3)
    running = {}

    def start(name="a"):
        if name in running:
            running[name].close()
        running[name] = Machine(prefix, nodes, tmp_path / name)
        return running[name].start()

    yield start
    for one in running.values():
        one.close()


class TestArchive:
    @pytest.mark.parametrize("seed", rest_long(range(7)))
    def test_published_data_survives_any_failed_request(self, machine, prefix, proxy, nodes, seed):
        dice, name, failures = random.Random(seed), "a", 0
        one = machine()
        one.write()
        published = nodes.logged.store.revision
        while failures < (12 if seed else 3):
            proxy.fault = lambda _: dice.choice(["drop", "fail", "lose", *[None] * 45])
            try:
                one = one or machine(name)
                one.write(dice.choice((0, 0, 7)), publishes=False)
                one.write(dice.randrange(1, 4))
                published = nodes.logged.store.revision
                one.tidy(keep_ms=8000)
            except OutageError:
                proxy.fault, failures = nothing, failures + 1
                assert restored(prefix).revision >= published
                one, name = dice.choice([(one, name), (None, name), (None, f"new{failures}")])
        one = machine(name)
        one.write()
        one.tidy()
        assert restored(prefix).state_hash == nodes.logged.store.state_hash
        pieces = sum(len(file.pieces) for file in one.tree.files.values())
        assert len(list(prefix.objects())) == pieces + 1 + bool(one.tree.index.catalog)

    def test_retention_spares_the_period_other_objects_and_a_running_reader(
        self, machine, prefix, nodes
    ):
        prefix.put("notes.txt", b"mine")
        one = machine()
        one.write(12)
        one.tidy()
        one.write(2)
        reader, revision = open_backups(prefix.url, KEYS), nodes.logged.store.revision
        one.write(4)
        one.tidy(keep_ms=5000)
        one.tidy(keep_ms=5000)
        assert verify_history(reader, replays=True).problems == []
        assert reader.has_expired(reader[0].header.meta.index)
        assert state_at(reader).revision == revision
        moment = Moment(time_ms=nodes.logged.time_ms - 5000)
        assert state_at(open_backups(prefix.url, KEYS), moment).revision == revision - 1
        assert prefix.get("notes.txt")[0] == b"mine"
        assert len(list(one.copy.directory.glob("backup-*"))) == 1

    def test_a_writer_that_was_replaced_is_refused_and_deletes_nothing(
        self, machine, prefix, nodes
    ):
        frozen = machine()
        frozen.write(7)
        frozen.tidy()
        machine("b").write(3)
        before = dict(prefix.objects())
        with pytest.raises(BackupError, match="another process is writing"):
            frozen.tidy(keep_ms=0)
        assert not frozen.tree.garbage
        assert dict(prefix.objects()).items() >= before.items()
        assert restored(prefix).state_hash == nodes.logged.store.state_hash
        with pytest.raises(StaleCopyError):
            machine()

    def test_a_restart_uploads_a_backlog_of_several_files(self, machine, prefix, nodes):
        one = machine()
        one.write(2)
        one.write(12, publishes=False)
        machine().write()
        assert restored(prefix).state_hash == nodes.logged.store.state_hash

    def test_freeing_the_log_spares_what_is_not_stored_also_across_a_restart(
        self, machine, prefix, proxy, nodes
    ):
        one = machine()
        one.write()
        one.follower.require_base(1000, Stalled(["full"]))
        one.publisher.unneeded_index = 10**9

        def write_files():
            for _ in range(3):
                one.writer.close_log()
                nodes.logged.write("INCR n")
                assert one.follower.step() == Stalled(["full"])

        write_files()
        one.tidy()
        one.tidy()
        assert len(list(one.copy.directory.glob("log-*"))) == 1
        write_files()
        proxy.fault = lambda _: "drop"
        with pytest.raises(OutageError):
            one.tidy()
        proxy.fault = nothing
        machine().tidy()
        assert restored(prefix).state_hash == nodes.logged.store.state_hash

    def test_a_writer_with_a_stale_copy_of_the_disk_is_refused(self, machine, tmp_path):
        one = machine()
        one.write(2)
        shutil.copytree(tmp_path / "a", tmp_path / "old")
        one.write()
        with pytest.raises(StaleCopyError):
            machine("old")

    @pytest.mark.parametrize(("fault", "words"), [
        (like_google, "ignores If-None-Match and If-Match"),
        (like_b2, "does not implement"),
        (lambda one: "If-Match" in one.headers and Refusal(412), "refuses If-Match with the right"),
    ])  # fmt: skip
    def test_a_store_without_working_conditions_is_refused(
        self, machine, prefix, proxy, fault, words
    ):
        proxy.fault = fault
        with pytest.raises(BackupError, match=f"{words}.*follow into a directory"):
            machine()
        assert not list(prefix.objects())

    def test_a_store_that_wants_no_quotes_has_one_writer_too(self, machine, prefix, proxy, nodes):
        proxy.fault = like_ceph
        frozen = machine()
        frozen.write(3)
        machine("b").write(3)
        with pytest.raises(BackupError, match="another process is writing"):
            frozen.tidy()
        assert restored(prefix).state_hash == nodes.logged.store.state_hash

    def test_a_true_condition_that_fails_is_not_taken_for_a_late_write(self, machine, proxy):
        one = machine()
        proxy.fault = like_ceph
        with pytest.raises(ObjectStoreError, match="although it has not changed"):
            one.write()

    def test_retention_passes_over_a_base_in_cold_storage(self, machine, prefix, proxy):
        one = machine()
        for _ in range(3):
            one.write(6)
            one.tidy()
        oldest, second, *_ = sorted(name for name in one.tree.files if name.startswith("backup-"))
        proxy.fault = cold(oldest)
        one.tidy(keep_ms=0)
        assert (oldest in one.tree.files, second in one.tree.files) == (True, False)

    def test_lost_objects_are_reported_and_uploaded_again(self, machine, prefix, nodes):
        one = machine()
        one.write(4)
        for name in dict(prefix.objects()).keys() - {INDEX_NAME}:
            prefix.delete(name)
        with pytest.raises(DamagedDataError, match="is missing"):
            restored(prefix)
        one.tidy()
        assert restored(prefix).state_hash == nodes.logged.store.state_hash

    def test_local_damage_does_not_replace_stored_files(self, machine, prefix, nodes):
        one = machine()
        one.write(4)
        for path in one.copy.directory.glob("*.raftkv"):
            flip_bit(path)
        one.write(2)
        one.tidy()
        assert restored(prefix).state_hash == nodes.logged.store.state_hash

    def test_an_archive_without_its_index_is_restored_with_a_warning_but_not_continued(
        self, machine, prefix, nodes
    ):
        machine().write(4)
        prefix.delete(INDEX_NAME)
        state = state_at(open_backups(prefix.url, KEYS))
        assert state.revision >= nodes.logged.store.revision - 1
        assert "rebuilt" in state.warnings[0]
        with pytest.raises(BackupError, match="needs a new prefix"):
            machine("b")

    def test_a_new_history_leaves_the_old_one_restorable(self, machine, prefix, nodes):
        one, old = machine(), nodes.logged
        one.write(4)
        nodes.logged = old.replayed(7, skipped=6)
        one.write(2)
        one.tidy()
        assert not list(one.copy.directory.glob("*.raftkv"))
        machine().write()
        machine("b").write()
        assert restored(prefix).state_hash == nodes.logged.store.state_hash
        assert state_at(open_backups(prefix.url, KEYS, 1)).store.state_hash == old.store.state_hash

    def test_an_outage_is_not_taken_for_damage(self, machine, prefix, proxy):
        machine().write(4)
        proxy.fault = lambda request: "cut" if "/log-" in request.path else None
        with pytest.raises(OutageError):
            restored(prefix)

    @pytest.mark.parametrize("name", ["archive-0.4.0", "archive-s3-0.5.0"])
    def test_golden_files_are_restored(self, prefix, name):
        for path in filter(os.path.isfile, (GOLDEN / name).rglob("*")):
            prefix.put(str(path.relative_to(GOLDEN / name)), path.read_bytes())
        assert restored(prefix).find(b"n")[0] == b"1110111111"
        assert state_at(open_backups(prefix.url, KEYS, 1)).store.find(b"n")[0] == b"11111111"


class TestSingleBackups:
    def upload(self, prefix, data, *, replace=False):
        with new_object(prefix, len(data), replace=replace) as stream:
            stream.write(data)

    @pytest.mark.parametrize("size", [10, PART_BYTES + 10])
    def test_an_upload_survives_a_lost_reply_and_replaces_nothing(self, prefix, proxy, size):
        data = os.urandom(size)
        proxy.fault = lambda one: "lose" if one.size and "partNumber" not in one.path else None
        self.upload(prefix, data)
        proxy.fault = nothing
        with pytest.raises(FileExistsError):
            self.upload(prefix, bytes(size))
        assert locate(prefix.url).open("rb").read() == data

    def test_a_failed_upload_is_aborted_and_leaves_the_old_object(self, prefix, proxy):
        self.upload(prefix, b"old")
        proxy.fault = lambda request: "drop" if "partNumber=2" in request.path else None
        with pytest.raises(OutageError):
            self.upload(prefix, bytes(PART_BYTES + 1000), replace=True)
        assert proxy.requests[-1].method == "DELETE"
        assert not prefix._client.list_multipart_uploads(Bucket=BUCKET).get("Uploads")
        assert prefix.get("")[0] == b"old"

    @pytest.mark.parametrize("size", [10, PART_BYTES + 10])
    @pytest.mark.parametrize("fault", [like_ceph, like_b2, like_google])
    def test_an_upload_works_on_other_stores(self, prefix, proxy, fault, size):
        proxy.fault, data = fault, os.urandom(size)
        self.upload(prefix, data)
        assert locate(prefix.url).open("rb").read() == data
        assert all("Content-MD5" in one.headers for one in proxy.requests if one.method == "PUT")
        if fault is not like_google:
            with pytest.raises(FileExistsError):
                self.upload(prefix, b"other")

    def test_each_part_is_repeated_on_its_own(self, prefix, proxy):
        data, prefix.deadline_s = os.urandom(PART_BYTES + 10), WAIT_S
        proxy.fault = two_of_three_fail(proxy)
        self.upload(prefix, data)
        assert len(proxy.requests) == 3 * 4
        assert locate(prefix.url, deadline_s=WAIT_S).open("rb").read() == data

    def test_a_long_listing_is_continued(self, prefix, monkeypatch):
        for name in "abc":
            prefix.put(name, b"x")
        short = partial(prefix._client.list_objects_v2, MaxKeys=2)
        monkeypatch.setattr(prefix._client, "list_objects_v2", short)
        assert [name for name, _ in prefix.objects()] == [*"abc"]

    def test_reading_a_replaced_object_fails(self, prefix):
        self.upload(prefix, b"old")
        found = locate(prefix.url)
        self.upload(prefix, b"new", replace=True)
        with pytest.raises(ObjectStoreError, match="was replaced"):
            found.open("rb").read()

    @pytest.mark.parametrize(("size", "step"), [
        (10, "PUT"), (PART_BYTES + 10, "POST.*uploads"), (PART_BYTES + 10, "PUT"),
        (PART_BYTES + 10, "POST.*uploadId"),
    ])  # fmt: skip
    def test_an_empty_answer_confirms_nothing(self, prefix, proxy, size, step):
        proxy.fault = lambda one: re.match(step, one.method + one.path) and Refusal(200)
        with pytest.raises(OutageError):
            self.upload(prefix, bytes(size))

    def test_an_empty_answer_is_no_empty_listing(self, prefix, proxy):
        proxy.fault = lambda _: Refusal(200)
        with pytest.raises(OutageError):
            list(prefix.objects())

    def test_an_upload_may_take_longer_than_any_timeout(self, prefix, proxy, monkeypatch):
        # One part, and much more than the sockets buffer.
        data, proxy.bytes_per_s = bytes(30_000_000), 10_000_000
        monkeypatch.setattr("raftkv.backup.s3.new_object.PART_BYTES", len(data))
        monkeypatch.setattr(bucket, "CONNECT_S_MAX", 2)
        prefix.connect()
        self.upload(prefix, data)
        assert prefix.own_object().size == len(data)

    def put_nightly(self, prefix, numbers):
        logged = sample()
        for number in range(max(numbers) + 1):
            logged.write()
            if number in numbers:
                prefix.put(f"raftkv-{number}Z.backup", logged.backup())

    def test_prune_goes_on_after_an_object_that_it_cannot_read_or_delete(self, prefix, proxy):
        self.put_nightly(prefix, range(5))
        proxy.fault = cold("raftkv-0Z")
        assert "cold storage" in raftkv("backup", "prune", prefix.url, "--keep", 3)
        locked = Refusal(403, "AccessDenied")
        proxy.fault = lambda one: one.method == "DELETE" and "raftkv-3Z" in one.path and locked
        assert "AccessDenied" in raftkv("backup", "prune", prefix.url, "--keep", 1, code=1)
        assert dict(prefix.objects()).keys() == {"raftkv-3Z.backup", "raftkv-4Z.backup"}

    @pytest.mark.parametrize(
        ("method", "failing", "left"),
        [("GET", 0, "01234"), ("GET", 3, "01234"), ("GET", 4, "01234"), ("DELETE", 1, "0134")],
    )
    def test_prune_names_an_object_that_always_fails_and_keeps_the_newest_backups(
        self, prefix, proxy, method, failing, left
    ):
        self.put_nightly(prefix, range(5))
        name = f"raftkv-{failing}Z.backup"
        proxy.fault = lambda one: one.method == method and name in one.path and "fail"
        words = ("--deadline", 0.001, "backup", "prune", prefix.url, "--keep", 2)
        assert name in raftkv(*words, code=1)
        assert dict(prefix.objects()).keys() == {f"raftkv-{number}Z.backup" for number in left}

    def test_prune_downloads_an_unchanged_backup_once(self, prefix, proxy, monkeypatch):
        def downloaded():
            proxy.requests.clear()
            raftkv("backup", "prune", prefix.url, "--keep", 3)
            paths = [one.path for one in proxy.requests if "Range" in one.headers]
            # The first request is for the header.
            return sorted(path[-9] for path, count in Counter(paths).items() if count > 1)

        self.put_nightly(prefix, range(3))
        assert downloaded() == ["0", "1", "2"]
        self.put_nightly(prefix, [3])
        assert downloaded() == ["3"]
        self.put_nightly(prefix, [0])
        monkeypatch.setattr("raftkv.backup.retention.FRESH_S", 0)
        assert downloaded() == ["1", "3"], "the first and last that stay are read before a deletion"
        self.put_nightly(prefix, [0])
        prefix.put("raftkv-2Z.backup", prefix.get("raftkv-2Z.backup")[0][:-1])
        assert downloaded() == ["0", "2", "3"]
        assert len(list(prefix.objects())) == 4

    def test_prune_reads_the_oldest_backup_again_before_it_deletes_an_older_one(
        self, prefix, proxy, monkeypatch
    ):
        self.put_nightly(prefix, range(4))
        raftkv("backup", "prune", prefix.url, "--keep", 4)
        # Damage in the store changes neither the size nor the ETag, so the receipt stays.
        damaged = bytearray(prefix.get("raftkv-1Z.backup")[0])
        damaged[-20] ^= 1
        prefix.put("raftkv-1Z.backup", damaged)
        Receipt(locate(prefix.url, lists=True) / "raftkv-1Z.backup").write()
        monkeypatch.setattr("raftkv.backup.retention.FRESH_S", 0)
        assert "raftkv-1Z" in raftkv("backup", "prune", prefix.url, "--keep", 3)
        assert "raftkv-0Z.backup" in dict(prefix.objects())

    @pytest.mark.parametrize("etag", [{}, {"ETag": ""}])
    def test_a_listing_may_lack_etags(self, prefix, monkeypatch, etag):
        def without_etags(page):
            listed = [{"Key": one["Key"], "Size": one["Size"], **etag} for one in page["Contents"]]
            return objects_of({"Contents": listed})

        self.put_nightly(prefix, range(2))
        objects_of = bucket._objects_of
        monkeypatch.setattr(bucket, "_objects_of", without_etags)
        assert "Kept 1 backup" in raftkv("backup", "prune", prefix.url, "--keep", 1)

    def test_prune_deletes_only_displaced_backups(self, prefix):
        data, other = sample().backup(), LoggedStore("f" * 32).backup()
        for number, content in enumerate((other, data, data, data[:-1])):
            prefix.put(f"raftkv-{number}Z.backup", content)
        prefix.put("below/raftkv-0Z.backup", data)
        before = dict(prefix.objects())
        raftkv("backup", "prune", prefix.url, "--keep", 1)
        assert before.keys() - dict(prefix.objects()) == {"raftkv-1Z.backup"}

    @pytest.mark.parametrize(("url", "environment", "cause"), [
        (f"s3://{BUCKET}/absent", {}, "does not exist"),
        ("s3://absent/a", {}, "NoSuchBucket"),
        (f"s3://{BUCKET}/a", {"AWS_SECRET_ACCESS_KEY": "wrong"}, "SignatureDoesNotMatch"),
        (f"s3://{BUCKET}/a", {"AWS_ACCESS_KEY_ID": None}, "no credentials"),
    ])  # fmt: skip
    def test_an_error_names_its_cause(self, url, environment, cause):
        assert cause in raftkv("backup", "verify", url, code=1, **environment)


class TestCommands:
    """As the user `backup`, through TLS and with a key."""

    @pytest.fixture(autouse=True)
    def _log_in(self, production, tmp_path):
        self.leader, self.log = production.wait_for_leader(), tmp_path / "follow.log"
        rules = ["on", ">secret", "%R~*", "+raft|backup", "+acl|list", "+raft|members"]
        self.leader.call("ACL", "SETUSER", "archiver", *rules)
        production.wait_until_converged()
        add_data_key(str(tmp_path / "keys"))
        (tmp_path / "password").touch(0o600)
        (tmp_path / "password").write_text("secret")
        self.key = ["--key-file", tmp_path / "keys"]
        self.operator = ["--profile", production.files / "profile.toml", *self.key]
        self.user = [*self.operator, "--user", "archiver", "--password-file", tmp_path / "password"]

    @contextlib.contextmanager
    def following(self, url, *options):
        words = ["backup", "follow", url, "--json", "--interval", "0.1", "--keep", "14d"]
        with (
            self.log.open("wb") as log,
            running_raftkv(*words, *options, *self.user, stdout=log, stderr=log) as process,
        ):
            yield process

    def events(self, name, revision=0):
        found = map(json.loads, self.log.read_text().split("\n")[:-1])
        return [one for one in found if one["event"] == name and one.get("revision", 0) >= revision]

    def wait_for(self, name, revision=0):
        wait_until(lambda: self.events(name, revision), name, WAIT_S, details=self.log.read_text)

    def write(self, value):
        self.leader.call("SET", "k", value)
        return self.leader.status()["revision"]

    def check_restores(self, url, value):
        raftkv("backup", "verify", url, "--strict", "--replay", *self.key)
        self.write("lost")
        raftkv("restore", url, "--keys", "k", "--replace", *self.operator)
        assert self.leader.call("GET", "k") == value

    def recorded(self):
        return self.leader.status()["backup_time_ms"]

    def test_create_counts_only_once_it_is_stored(self, prefix, proxy, tmp_path):
        url, before = prefix.url_of("a.backup"), self.recorded()
        self.write("saved")
        proxy.fault = lambda request: "fail" if request.method == "PUT" else None
        assert "503" in raftkv("backup", "create", url, "--deadline", 0.3, *self.user, code=1)
        assert self.recorded() == before
        proxy.fault = nothing
        raftkv("backup", "create", url, *self.user)
        assert self.recorded() != before
        assert "--force" in raftkv("backup", "create", url, *self.user, code=1)
        raftkv("backup", "create", url, "--force", *self.user)
        assert "is a prefix" in raftkv(
            "backup", "create", prefix.url, "--force", *self.user, code=1
        )
        assert "is an object" in raftkv("backup", "follow", url, "--once", *self.user, code=1)
        assert f"{url}: intact and recorded" in raftkv("backup", "record", url, *self.user)
        raftkv("restore", url, "--dir", tmp_path / "new", "--allow-unencrypted", *self.key)
        self.check_restores(url, b"saved")

    def test_each_request_is_repeated_until_the_deadline(self, prefix, proxy, tmp_path):
        url, proxy.fault = prefix.url_of("raftkv-1Z.backup"), two_of_three_fail(proxy)
        raftkv("backup", "create", url, *self.user)
        raftkv("backup", "verify", url, *self.key)
        raftkv("backup", "record", url, *self.user)
        raftkv(
            "restore", url, "--dir", tmp_path / "new", "--size", 1, "--allow-unencrypted", *self.key
        )
        proxy.requests.clear()
        raftkv("backup", "prune", prefix.url, "--keep", 1, *self.key)
        assert len(proxy.requests) == 6, "a listing and the header; `record` has read the rest"
        proxy.fault = lambda _: Refusal(503, "SlowDown")
        for words in (["backup", "verify", url], ["restore", url, "--dir", tmp_path / "other"]):
            proxy.requests.clear()
            assert "SlowDown" in raftkv("--deadline", 0.001, *words, *self.key, code=1)
            assert len(proxy.requests) <= 2

    def test_follow_catches_up_after_an_outage_and_a_kill(self, prefix, proxy):
        with self.following(prefix.url):
            self.wait_for("progress")
            proxy.fault = lambda _: "drop"
            revision = self.write("during")
            self.wait_for("stalled")
            assert not self.events("progress", revision)
            assert self.events("stalled")[-1]["lag_s"] > 0
        words = ["backup", "follow", prefix.url, "--once", "--deadline", 0.1, *self.user]
        assert "complete" not in raftkv(*words, code=1)
        with self.following(prefix.url) as process:
            self.wait_for("stalled")
            assert not self.events("progress")
            assert self.events("stalled")[0]["lag_s"] is None
            proxy.fault = nothing
            self.wait_for("progress", revision)
            raftkv("backup", "verify", prefix.url, "--strict", "--replay", *self.key)
            process.terminate()
            assert process.wait(WAIT_S) == 0
        assert locate(prefix.url).tree.index.is_released
        self.check_restores(prefix.url, b"during")

    def test_follow_on_a_new_machine_reports_an_unknown_lag_in_an_outage(self, prefix, proxy):
        proxy.fault = lambda _: "drop"
        with self.following(prefix.url):
            self.wait_for("stalled")
            assert self.events("stalled")[0]["lag_s"] is None

    @pytest.mark.parametrize("is_fetched", rest_long([False, True]))
    def test_follow_catches_up_if_stored_log_fills_its_disk(self, prefix, tmp_path, is_fetched):
        no_bases = ("--base-after", "1gb")

        def write_log():
            self.write("before")
            for _ in range(160):
                self.leader.call("SET", "k", os.urandom(100_000), "NX")
            return self.write("after")

        if is_fetched:
            with self.following(prefix.url, *no_bases) as process:
                self.wait_for("progress")
                self.wait_for("progress", write_log())
                process.terminate()
                process.wait(WAIT_S)
            shutil.rmtree(tmp_path / "cache")
        with contextlib.ExitStack() as stack:
            mount(tmp_path / "cache", 12 * 1024 * 1024)
            stack.callback(subprocess.run, ["umount", tmp_path / "cache"], check=True)
            stack.enter_context(self.following(prefix.url, *no_bases))
            self.wait_for("progress")
            if not is_fetched:
                self.wait_for("progress", write_log())
                assert "No space left" in str(self.events("stalled"))
                assert not self.events("damaged")
        self.check_restores(prefix.url, b"after")

    @pytest.mark.long
    def test_follow_reports_a_store_that_hangs(self, prefix, proxy):
        is_back = threading.Event()
        with self.following(prefix.url):
            self.wait_for("progress")
            proxy.fault = lambda _: nothing(is_back.wait(WAIT_S))
            revision = self.write("during")
            self.wait_for("stalled")
            assert not self.events("progress", revision)
            is_back.set()
            self.wait_for("progress", revision)
        self.check_restores(prefix.url, b"during")

    def test_another_machine_takes_over_only_from_a_silent_writer(
        self, prefix, proxy, tmp_path, monkeypatch
    ):
        words = ["backup", "follow", prefix.url, "--once", *self.user]
        elsewhere = {"CACHE_DIRECTORY": str(tmp_path / "elsewhere")}
        with self.following(prefix.url) as process:
            self.wait_for("progress")
            assert "another process" in raftkv(*words, code=1)
            monkeypatch.setattr(working_copy, "TAKEOVER_S", WAIT_S)
            self.write("first")
            assert "another process" in raftkv(*words, code=1, **elsewhere)
            process.send_signal(signal.SIGSTOP)
            monkeypatch.setattr(working_copy, "TAKEOVER_S", 0)
            self.write("second")
            assert "complete" in raftkv(*words, **elsewhere)
            process.send_signal(signal.SIGCONT)
            self.write("third")
            assert process.wait(WAIT_S) == 1
        assert "another process" in self.log.read_text()
        self.check_restores(prefix.url, b"second")
        self.leader.call("FLUSHALL")
        raftkv(*words)
        assert "FLUSHALL" in raftkv("backup", "inspect", prefix.url, *self.key)

    def test_the_prefix_of_another_cluster_is_refused_until_it_is_emptied(
        self, machine, prefix, proxy, tmp_path, monkeypatch
    ):
        monkeypatch.setitem(globals(), "KEYS", load_data_keys(str(tmp_path / "keys")))
        one = machine()
        one.write()
        one.close()
        proxy.requests.clear()
        words = ["backup", "follow", prefix.url, "--once", *self.user]
        for cache in ("a", "b"):
            output = raftkv(*words, code=1, CACHE_DIRECTORY=str(tmp_path / cache))
            assert f"{prefix.url} is the archive of cluster" in output
        assert {request.method for request in proxy.requests} == {"GET"}
        for name in dict(prefix.objects()):
            prefix.delete(name)
        assert "complete" in raftkv(*words)
