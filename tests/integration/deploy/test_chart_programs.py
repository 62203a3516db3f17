"""The programs of the chart's pods, with real nodes and a real object store."""

import contextlib
import dataclasses
import shutil
import uuid
from pathlib import Path

import pytest

from raftkv.backup.archive_writer import ArchiveWriter
from raftkv.backup.offline.data_dir_reader import read_data_dir
from raftkv.backup.s3.bucket import OutageError, Prefix
from raftkv.backup.source import open_backups
from raftkv.cli.kubernetes import jobs, preflight
from raftkv.cli.kubernetes.release import RESTORE_START, Release, is_nightly_backup
from raftkv.cli.kubernetes.volume import other_data, prepare_volume
from raftkv.config.loader import load_config
from raftkv.deploy.machine_directories import user_passwords
from raftkv.errors import ConfigError, RaftKvError
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.storage.encryption_keys import NO_KEYS
from raftkv.storage.replacement import RESTORE_MARKER
from raftkv.system.file_writing import replace_file
from tests.support.backups import KEY, sample, sample_keys
from tests.support.cluster.processes import RealCluster, node_environment
from tests.support.object_store import object_store
from tests.support.repo import GOLDEN, ROOT

pytestmark = pytest.mark.slow

SOURCE = "s3://backups/old.backup"


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    with object_store(tmp_path_factory.mktemp("s3")) as store:
        yield store


class Pods:
    """Three stopped nodes with empty volumes, of a release that is to restore `SOURCE`."""

    def __init__(self, cluster):
        self.cluster, directory = cluster, cluster.directory
        user_passwords(directory)
        (directory / "password").write_text("the password of default\n")
        replace_file(directory / "keys", f"{KEY.id.hex()} {KEY.secret.hex()}\n".encode())
        self.release = Release(
            tuple(cluster.addresses), "", directory, f"s3://backups/{uuid.uuid4()}",
            str(directory / "keys"), SOURCE, "", restores_unencrypted=True,
        )  # fmt: skip
        self.prefix = self.release.open_prefix()
        self.configs = [load_config(node.config).config for node in cluster.nodes]
        self.volumes = [Path(one.node.data_dir) for one in self.configs]

    def prepare(self, number, **values):
        return prepare_volume(self.release._replace(**values), self.configs[number])

    def restore_and_start(self):
        for number, node in enumerate(self.cluster.nodes):
            assert not self.prepare(number)
            node.spawn()
        jobs.await_cluster(self.release, "gateway")

    def lose(self, number):
        self.cluster.nodes[number].kill()
        shutil.rmtree(self.volumes[number])

    def restored(self, number):
        meta = open_backups(str(self.volumes[number]), NO_KEYS)[-1].header.meta
        return meta.configuration.cluster_id, meta.state_hash, meta.keys


def upload_source(logged):
    with contextlib.closing(Prefix(SOURCE)) as source:
        source.put("", logged.backup(sample_keys()))


@pytest.fixture
def pods(store, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(jobs, "POLL_S", 0.1)
    with RealCluster(tmp_path) as cluster:
        variables = node_environment() | store.environment | {
            "RAFTKV_NODES": ",".join(cluster.addresses), "RAFTKV_USER": "backup",
            "RAFTKV_PASSWORD_FILE": "backup-password", "CACHE_DIRECTORY": str(tmp_path),
        }  # fmt: skip
        for name, value in variables.items():
            monkeypatch.setenv(name, value)
        upload_source(sample())
        pods = Pods(cluster)
        with contextlib.closing(pods.prefix):
            yield pods


def test_a_restored_cluster_has_the_passwords_of_the_secret_and_gets_a_backup(pods, capsys):
    pods.restore_and_start()
    with pods.release.target("app").open() as client:
        assert client.get("greeting") == b"hello"
    jobs.check_release(pods.release, keep=1, archives=False)
    assert "warning" not in capsys.readouterr().err
    names = dict(pods.prefix.objects())
    assert sum(map(is_nightly_backup, names)) == 1
    assert RESTORE_START not in names
    with pytest.raises(RaftKvError, match=r"records no restore of \S+ at 2"):
        jobs.check_release(pods.release._replace(restore_at="2"), keep=1, archives=False)


def test_only_a_refusal_by_an_enabled_app_fails_the_check(pods, capsys):
    pods.restore_and_start()
    release = pods.release._replace(s3_url="")
    (release.secrets / "app-password").write_text("changed only in the Secret\n")
    with pytest.raises(RaftKvError, match="ACL SETUSER app"):
        jobs.check_release(release, keep=1, archives=False)
    with release.target("default").open() as client:
        for change in ("SETUSER app off", "DELUSER app"):
            client.execute("ACL", *change.split())
            jobs.check_release(release, keep=1, archives=False)
            assert "`app` cannot log in" in capsys.readouterr().err
        client.execute("ACL", "SETUSER", "app", "on", ">another")
        client.execute("ACL", "SETUSER", "default", "off")
    with pytest.raises(RaftKvError, match="ACL SETUSER app"):
        jobs.check_app_password(release)


def test_the_pin_of_another_cluster_is_refused(pods):
    pods.restore_and_start()
    preflight._check_pin(pods.release, jobs.await_cluster(pods.release, "gateway"))
    with pytest.raises(ConfigError, match="but the running cluster is"):
        preflight._check_pin(pods.release, "0" * 32)


def test_another_data_directory_is_refused_and_founds_no_cluster_beside_the_data(pods):
    pods.restore_and_start()
    preflight._check_data_dir(pods.release, [one.node.data_dir for one in pods.configs])
    with pytest.raises(ConfigError, match="cannot change, because the data is in"):
        preflight._check_data_dir(pods.release, ["/var/lib/raftkv/other"])

    config, volume = pods.configs[0], pods.volumes[0]
    node = dataclasses.replace(config.node, data_dir=str(volume / "other"))
    moved = dataclasses.replace(config, node=node)
    assert not other_data(pods.release, moved, volume)
    for node in pods.cluster.nodes:
        node.kill()
    assert f"but {volume} has" in other_data(pods.release, moved, volume)
    assert not other_data(pods.release, config, volume)


def test_a_prefix_that_changed_after_the_restore_does_not_repeat_it(pods):
    pods.restore_and_start()
    pods.release = pods.release._replace(s3_url=f"{pods.release.s3_url}-2")
    with pytest.raises(RaftKvError, match=r"remove restore\.from"):
        jobs.check_release(pods.release, keep=1, archives=False)
    for number in range(3):
        pods.lose(number)
    with pytest.raises(RaftKvError, match="belongs to a cluster"):
        pods.prepare(0)


def test_the_check_fails_for_another_clusters_backup_and_for_a_missing_voter(pods):
    pods.restore_and_start()
    pods.prefix.put("raftkv-20310517T030000Z.backup", sample().backup(sample_keys()))
    with pytest.raises(RaftKvError, match="needs its own"):
        jobs.check_release(pods.release, keep=1, archives=False)
    addresses = (*pods.release.addresses, f"127.0.0.1:{pods.cluster.base_port + 3}")
    larger = pods.release._replace(addresses=addresses, s3_url="")
    with pytest.raises(RaftKvError, match="only 3 of 4"):
        jobs.check_release(larger, keep=1, archives=False)


def test_no_replaced_volume_is_restored_again(pods):
    pods.restore_and_start()
    pods.lose(0)
    assert not pods.prepare(0)
    assert not pods.prepare(0, restore_from="", s3_url="s3://missing/bucket")
    pods.lose(1)
    assert not pods.prepare(1)
    pods.lose(2)
    for number, values in enumerate(({}, {"restore_from": ""}, {"restore_at": "2"})):
        with pytest.raises(RaftKvError, match="belongs to a cluster"):
            pods.prepare(number, **values)
    assert not any(volume.exists() for volume in pods.volumes)


def test_all_nodes_get_the_first_ones_state_although_the_source_grows(pods):
    assert "n1 is to restore" in pods.prepare(1)
    pods.prepare(0)
    later = sample()
    later.write("SET later 1")
    upload_source(later)
    with pytest.raises(RaftKvError, match="another restore needs"):
        pods.prepare(1, restore_at="2")
    pods.prepare(1)
    assert pods.restored(0) == pods.restored(1)


@pytest.mark.parametrize("old_users", [False, True])
def test_a_user_that_was_deleted_after_the_moment_returns_only_on_request(pods, old_users):
    logged = sample()
    logged.write((int(Opcode.ACL_SETUSER), b"left", b"on", b"nopass"))
    with contextlib.closing(ArchiveWriter(Path("archive"), sample_keys())) as writer:
        logged.start_span(writer)
        logged.write("FLUSHALL", (int(Opcode.ACL_DELUSER), b"left"))
        logged.append_to(writer)
    for number in range(2):
        pods.prepare(number, restore_from="archive", restore_at="5", restores_old_users=old_users)
        store = read_data_dir(str(pods.volumes[number])).store
        assert (store.status.key_count, b"left" in store.users.by_name) == (4, old_users)


def test_a_volume_with_data_is_kept_and_stops_the_restore_of_others(pods):
    pods.prepare(0)
    pods.prepare(1)
    before = pods.restored(1)
    assert not pods.prepare(1, s3_url="s3://missing/bucket", key_file="missing")
    assert pods.restored(1) == before
    pods.lose(0)
    node = pods.cluster.nodes[1]
    node.spawn()
    pods.cluster.wait_until(lambda: " started " in node.log_text(), "n2 listens")
    assert "still has data" in pods.prepare(0, s3_url=f"{pods.release.s3_url}-2")


@pytest.mark.parametrize(("values", "reason"), [
    ({"restore_from": "s3://backups/typo"}, "typo"),
    ({"restore_at": "yesterday"}, "restore.at"),
    ({"key_file": "missing"}, "s3.secret"),
    ({"restores_unencrypted": False}, "restore.allowUnencrypted"),
])  # fmt: skip
def test_a_wrong_value_leaves_the_prefix_unused_and_can_be_corrected(pods, values, reason):
    with pytest.raises(RaftKvError, match=reason):
        pods.prepare(0, **values)
    assert not list(pods.prefix.objects())
    assert not pods.prepare(0)
    assert pods.restored(0)[2] == 4


@pytest.mark.parametrize("name", ["restore/source", "restore/nodes/n1"])
def test_a_restore_goes_on_after_a_lost_reply_and_a_crash(pods, monkeypatch, name):
    put = Prefix.put

    def lose_reply(prefix, written, data):
        put(prefix, written, data)
        if written == name:
            raise OutageError("no reply")

    with monkeypatch.context() as patch:
        patch.setattr(Prefix, "put", lose_reply)
        with pytest.raises(OutageError):
            pods.prepare(0)
    (pods.volumes[0] / "identity").write_text("torn")
    pods.prepare(0)
    pods.prepare(1)
    assert pods.restored(0) == pods.restored(1)
    assert not (pods.volumes[0] / RESTORE_MARKER).exists()


@pytest.mark.parametrize("name", ["archive/index", "raftkv-20310517T030000Z.backup"])
def test_a_cluster_is_founded_or_restored_only_in_an_unused_prefix(pods, name):
    pods.prefix.put(f"other/{name}", b"x")
    assert not pods.prepare(0, restore_from="")
    pods.prefix.put(name, b"x")
    for source in ("", SOURCE):
        with pytest.raises(RaftKvError, match="belongs to a cluster"):
            pods.prepare(0, restore_from=source)


def test_a_restore_that_release_0_6_0_began_is_continued_and_not_repeated(pods):
    golden = GOLDEN / "restore-prefix-0.6.0"
    pods.configs = [load_config(ROOT / f"cluster-configs/node{n}.toml").config for n in (1, 2)]
    for name in ("source", "start.backup", "nodes/n1"):
        pods.prefix.put(f"restore/{name}", (golden / name).read_bytes())
    with pytest.raises(RaftKvError, match="belongs to a cluster"):
        pods.prepare(0)
    pods.prepare(1)
    assert pods.restored(1)[::2] == ((golden / "nodes/n1").read_text(), 4)
