"""No command writes encrypted data to an unencrypted file, unless it is told to."""

import json
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from raftkv.backup.source import open_backups
from raftkv.storage.encryption_keys import add_data_key, load_data_keys, write_plain
from tests.support.backups import LoggedStore
from tests.support.cli.runner import run_command
from tests.support.cluster.processes import (
    PATIENT,
    WAIT_S,
    RealCluster,
    node_environment,
    running_raftkv,
)

pytestmark = pytest.mark.slow

WAIVER = "--allow-unencrypted"
BACKUP_USER = "backup on >secret %R~* +raft|backup +acl|list +raft|members"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """Only n3 encrypts its data, as while encryption is being turned on. n2 has turned it off."""
    directory = tmp_path_factory.mktemp("cluster")
    on, off = str(directory / "on.keys"), str(directory / "off.keys")
    add_data_key(on)
    add_data_key(off)
    write_plain(off)
    with RealCluster(directory, overrides=PATIENT) as cluster:
        for node, keys in zip(cluster.nodes, ("", off, on), strict=True):
            node.spawn(*[f"security.data_key_file={keys}"] * bool(keys))
        cluster.wait_until_upgraded()
        leader = cluster.wait_for_leader()
        assert leader.call("ACL", "SETUSER", *BACKUP_USER.split()) == b"OK"
        assert leader.call("SET", "card", "4111") == b"OK"
        cluster.wait_until_converged()
        yield cluster


@pytest.fixture
def run(cluster, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    add_data_key("keys")

    def run(line, code=0, **variables):
        variables["RAFTKV_NODES"] = cluster.addresses[0]
        words = ["--deadline", str(WAIT_S), *shlex.split(line)]
        result = run_command(words, env=variables, catch_exceptions=False)
        assert result.exit_code == code, result.stderr
        return result

    return run


def written():
    return {path for path in Path().rglob("*") if path.is_file() and path.stat().st_size}


def test_each_node_says_whether_it_encrypts_new_files(cluster):
    assert [node.call("HELLO", "ENCRYPTED")[0] for node in cluster.nodes] == [0, 0, 1]


@pytest.mark.parametrize("command", ["create {}", "follow {} --once"])
def test_a_backup_needs_a_key_or_a_waiver(cluster, run, command):
    def backup(name, options="", code=0):
        line = f"backup {command.format(name)} --user backup {options}"
        return run(line, code, RAFTKV_PASSWORD="secret")

    add_data_key("off.keys")
    write_plain("off.keys")
    before = written()
    for name, options in (("refused", ""), ("refused", "--key-file off.keys")):
        said = backup(name, options, code=1).stderr
        assert f"{cluster.addresses[2]} encrypts its data" in said
        assert "--key-file" in said
        assert WAIVER in said
    assert written() == before
    backup("sealed", "--key-file keys")
    backup("readable", WAIVER)
    assert "is encrypted with key" in run("backup verify sealed", 1).stderr
    assert "not encrypted" in run("backup verify readable").stdout


def test_a_pipe_gets_no_byte_of_an_unencrypted_backup(run):
    assert run("backup create -", 1).stdout_bytes == b""


def test_follow_ends_if_its_key_file_stops_encrypting(cluster, run):
    words = ("backup", "follow", "archive", "--key-file", "keys", "--interval", 0.02)
    with running_raftkv(*words, "--nodes", cluster.addresses[2], stderr=subprocess.PIPE) as process:
        cluster.wait_until(lambda: list(Path().glob("archive/backup-*")), "the first backup")
        write_plain("keys")
        assert WAIVER.encode() in process.communicate(timeout=WAIT_S)[1]
    assert process.returncode == 1
    assert open_backups("archive", load_data_keys("keys"))[-1].header.key_id != "plain"


def test_the_undo_backup_needs_a_key_or_a_waiver_and_users_stay(cluster, run):
    leader = cluster.wait_for_leader()
    leader.call("ACL", "SETUSER", "left", "on", "nopass")
    run(f"backup create past {WAIVER}")
    leader.call("ACL", "DELUSER", "left")
    leader.call("SET", "card", "later")
    before = written()
    assert "changed nothing" in run("restore past --in-place --yes", 1).stderr
    assert (written(), leader.call("GET", "card")) == (before, b"later")

    result = run(f"restore past --in-place --yes {WAIVER}")
    assert (leader.call("GET", "card"), leader.call("ACL", "GETUSER", "left")) == (b"4111", None)
    undo = next(one for one in result.output.splitlines() if "raftkv restore /" in one)
    run(f"{undo[undo.index('restore /') :]} --yes")
    assert leader.call("GET", "card") == b"later"

    before = written()
    run("restore past --in-place --yes --key-file keys")
    (undo_backup,) = written() - before
    assert "is encrypted with key" in run(f"backup verify {undo_backup}", 1).stderr


@pytest.mark.parametrize("source", ["", "--match c*", "--backup sealed --key-file keys"])
def test_an_export_goes_to_a_file_only_with_a_waiver(run, source):
    run("backup create sealed --key-file keys")
    before = written()
    assert WAIVER in run(f"export file {source}", 1).stderr
    assert written() == before
    run(f"export file {source} {WAIVER}")
    assert json.loads(Path("file").read_text())["key"] == "card"
    assert run(f"export {source}").stdout == Path("file").read_text()


def test_redirected_output_is_a_file_too(cluster, tmp_path):
    command = [sys.executable, "-m", "raftkv", "export", "--nodes", cluster.addresses[0]]
    with (tmp_path / "file").open("wb") as file:
        done = subprocess.run(command, stdout=file, env=node_environment(), check=False)
    assert (done.returncode, (tmp_path / "file").read_bytes()) == (1, b"")


@pytest.mark.parametrize("options", ["", "--consistency key"])
def test_a_user_who_may_not_take_backups_needs_the_waiver_too(cluster, run, options):
    node = cluster.nodes[2]
    rules = "reader on >secret ~* +@read +select +function|list"
    assert cluster.wait_for_leader().call("ACL", "SETUSER", *rules.split()) == b"OK"
    cluster.wait_until_converged()
    node.call("ACL", "LOG", "RESET")
    before = written()
    line = f"export file --nodes {cluster.addresses[2]} --user reader {options}"
    assert WAIVER in run(line, 1, RAFTKV_PASSWORD="secret").stderr
    assert written() == before
    # Every client asks for the status and the slots when it connects.
    denied = {one[one.index(b"object") + 1] for one in node.call("ACL", "LOG")}
    assert denied <= {b"raft|status", b"cluster|slots"}
    run(line.replace(cluster.addresses[2], cluster.addresses[0]), RAFTKV_PASSWORD="secret")
    assert b"raft|members" not in b"%r" % cluster.nodes[0].call("ACL", "LOG")


@pytest.mark.parametrize("mode", ["--keys card --replace", "--in-place --other-cluster --yes"])
def test_only_another_cluster_needs_a_waiver_for_an_encrypted_backup(cluster, run, mode):
    other = LoggedStore()
    other.write("SET card foreign")
    Path("foreign").write_bytes(other.backup(load_data_keys("keys")))
    Path("readable").write_bytes(other.backup())
    run("backup create own --key-file keys")
    leader = cluster.wait_for_leader()
    card = leader.call("GET", "card")
    # The node that is named encrypts, but the others get the data too.
    options = f"{mode} --key-file keys --nodes {cluster.addresses[2]}"
    assert WAIVER in run(f"restore foreign {options}", 1).stderr
    assert leader.call("GET", "card") == card
    for source in (f"foreign {WAIVER}", "readable"):
        run(f"restore {source} {options}")
        assert leader.call("GET", "card") == b"foreign"
        run(f"restore own {options}")
        assert leader.call("GET", "card") == card
