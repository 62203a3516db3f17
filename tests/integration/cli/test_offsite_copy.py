"""The manual's script copies backups with a real rclone to an SFTP server, and never harms them."""

import contextlib
import shutil
import socket
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftkv.backup.offline.data_dir_reader import read_data_dir
from raftkv.backup.source import open_backups
from raftkv.storage.encryption_keys import add_data_key, load_data_keys
from tests.support.backups import sample, write_sample_archive
from tests.support.cluster.machines import Machines
from tests.support.cluster.processes import PATIENT, RealCluster
from tests.support.guides import blocks
from tests.support.kv.commands import parsed
from tests.support.programs import require_tool

pytestmark = pytest.mark.slow


@pytest.fixture
def vault(tmp_path):
    """The backup machine, whose remote `offsite` leads to the directory `remote`."""
    rclone = require_tool("rclone")
    (tmp_path / "remote").mkdir()
    with contextlib.closing(Machines(tmp_path)) as machines:
        vault, config = machines["vault"], tmp_path / "rclone.conf"
        password = subprocess.check_output([rclone, "obscure", "secret"], text=True)
        config.write_text(
            f"[offsite]\ntype = sftp\nhost = {vault.host}\nport = {machines.port}\n"
            f"user = vault\npass = {password}"
        )
        vault.settings["RCLONE_CONFIG"] = str(config)
        vault.services["rclone"] = subprocess.Popen(
            [rclone, "serve", "sftp", tmp_path / "remote", "--addr", vault.client, "--user=vault",
             "--pass=secret", "--authorized-keys=", "--config", config,
             "--cache-dir", tmp_path / "cache"],
        )  # fmt: skip
        address = (vault.host, machines.port)
        machines.wait_until(lambda: socket.create_connection(address), "rclone").close()
        yield vault


def test_a_copy_of_a_live_archive_outlasts_its_damaged_emptied_and_replaced_source(tmp_path, vault):
    (script,), (fetch,) = blocks("Copy backups elsewhere", "sh"), blocks("Copy backups elsewhere")
    source, remote = vault.root / "var/backups/raftkv", tmp_path / "remote/raftkv"
    archive, nightly = source / "archive", source / "raftkv-20310517T030000Z.backup"
    add_data_key(str(vault.etc / "backup.keys"))
    keys = load_data_keys(str(vault.etc / "backup.keys"))
    source.mkdir(parents=True)
    nightly.write_bytes(sample().backup(keys))
    has_copied = threading.Event()

    def copied():
        return {path: path.read_bytes() for path in remote.rglob("*") if path.is_file()}

    def wait_for_revision_after(revision):
        def later():
            newest = open_backups(str(archive), keys)[-1].until_revision
            return newest > revision and newest

        return vault.machines.wait_until(later, "the archive to grow")

    def count():
        while not has_copied.wait(0.01):
            leader.call("INCR", "count")

    with RealCluster(tmp_path / "cluster", size=1, overrides=PATIENT) as cluster:
        cluster.start()
        leader = cluster.wait_for_leader()
        (vault.etc / "profile.toml").write_text(f'nodes = ["{cluster.addresses[0]}"]\n')
        vault.type("systemctl start raftkv-archive\n")
        with ThreadPoolExecutor(1) as threads:
            threads.submit(count)
            try:
                archived = wait_for_revision_after(wait_for_revision_after(0))
                vault.type(script)
            finally:
                has_copied.set()
        month = max(remote.glob("*/????-??")).relative_to(remote)
        vault.type(
            f"raftkv backup verify {remote / month} --strict --key-file /etc/raftkv/backup.keys"
        )
        vault.type("systemctl stop raftkv-archive\n")
        shutil.rmtree(archive)
        with pytest.raises(AssertionError, match=r"error: .*archive"):
            vault.type(script)
        vault.type("systemctl start raftkv-archive\n")
        wait_for_revision_after(archived)
        vault.type("systemctl stop raftkv-archive\n" + script)
    good = copied()
    assert good[remote / "nightly" / nightly.name] == nightly.read_bytes()

    for path in (nightly, *archive.glob("backup*")):
        path.write_bytes(path.read_bytes()[:100])
    with pytest.raises(AssertionError, match="archive/backup"):
        vault.type(script)
    shutil.rmtree(source)
    archive.mkdir(parents=True)
    write_sample_archive(archive, keys)
    vault.type(script)
    assert copied().items() > good.items()

    vault.type(fetch, {"CLUSTER_ID/2031-05": str(month)})
    store = read_data_dir(str(vault.root / "rehearsal/data/n1"), keys).store
    assert int(store.execute(parsed("GET count"))) > archived
    earlier = f"raftkv restore fetched --key-file /etc/raftkv/backup.keys --at {archived} --dir x"
    assert "1 key" in vault.type(
        f"rm fetched/archive.manifest; {earlier} --allow-unencrypted --dry-run"
    )
