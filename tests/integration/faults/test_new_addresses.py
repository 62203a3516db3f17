"""`member readdress` on real nodes: the cluster goes on, and its copies stay apart."""

import contextlib
import shutil

import pytest

from raftkv import Client
from raftkv.deploy.cluster_files import RoleCounts
from raftkv.storage.encryption_keys import add_data_key
from tests.support.cli.runner import run_command
from tests.support.cluster.members import EXIT_REFUSED, change_until, join
from tests.support.cluster.processes import SMALL_LOG, SMALL_SEGMENTS, WAIT_S, RealCluster
from tests.support.guides import printed
from tests.support.programs import require_release

pytestmark = pytest.mark.slow


@pytest.fixture
def new_cluster(tmp_path_factory):
    """Return a function that makes a stopped cluster, with copies of another's disks if given."""
    with contextlib.ExitStack() as stack:

        def make(source=None, **options):
            cluster = stack.enter_context(RealCluster(tmp_path_factory.mktemp("site"), **options))
            if source is not None:
                shutil.copy(source.peer_secret, cluster.peer_secret)
                for node in source.nodes:
                    node.kill()
                for node in cluster.nodes:
                    shutil.copytree(source[node.id].data_dir, node.data_dir)
            return cluster

        yield make


def offline(node, *words):
    settings = [f"--set={one}" for one in node.cluster.overrides]
    with contextlib.chdir(node.directory):
        return run_command([*words, str(node.config), *settings])


def readdress(*nodes, token=""):
    for node in nodes:
        result = offline(node, "member", "readdress", *["--token", token] * bool(token), "--config")
        assert result.exit_code == 0, result.stderr
        token = token or printed("--token", result.stdout)
    return token


def place(node, client, peer):
    """Give a node other addresses in all files of its cluster."""
    for one in node.cluster.nodes:
        text = one.config.read_text()
        one.config.write_text(text.replace(node.client, client).replace(node.peer, peer))
    node.client, node.peer = client, peer


def execute(cluster, *words):
    with Client(cluster.wait_for_leader().client, deadline_s=WAIT_S) as client:
        return client.execute(*words)


def peers_known_to(node):
    return [one[one.index(b"peer") + 1].decode() for one in node.call("RAFT", "MEMBERS")]


def assert_is_refused(node, *, is_too_old=False):
    """Wait for a node's first handshake, which must fail because of the tokens or a release."""
    node.cluster.wait_until(lambda: "peer_link_" in node.log_since_start(), "a handshake")
    log = node.log_since_start()
    assert "peer_link_up" not in log
    assert ("must be upgraded" if is_too_old else "different address tokens") in log


def test_corrected_files_alone_fail_the_check_and_the_node_names_the_step(new_cluster):
    old = new_cluster()
    old.start()
    old.wait_until_converged()
    assert offline(old["n1"], "config", "check", "--strict").exit_code == 0
    node = new_cluster(old)["n1"]
    checked = offline(node, "config", "check", "--strict")
    assert checked.exit_code == 2
    assert "raftkv member readdress" in checked.stderr
    node.start()
    assert "raftkv member readdress" in node.status(WAIT_S)["address_warning"]
    assert "raftkv member readdress" in node.log_text()
    assert offline(node, "config", "check", "--strict").exit_code == 2
    assert "stop the node" in offline(node, "member", "readdress", "--config").stderr


@pytest.mark.parametrize(
    ("release", "copies"), [(None, 1), pytest.param("0.4.0", 2, marks=pytest.mark.long)]
)
def test_copies_with_a_shared_address_never_link(new_cluster, tmp_path, release, copies):
    original = new_cluster()
    if release:
        source = require_release(release, tmp_path / "release")
        for node in original.nodes:
            node.environment = {"PYTHONPATH": str(source)}
    original.start()
    execute(original, "RPUSH", "history", "shared")
    cluster_id = original.wait_until_converged()["cluster_id"]
    clusters = [original, *(new_cluster(original) for _ in range(copies))]
    for copy in clusters[1:]:
        place(copy["n3"], original["n3"].client, original["n3"].peer)
        readdress(*copy.nodes)
    emptied = ("node.data_dir=empty",)
    for number, cluster in enumerate(clusters):
        cluster["n1"].start()
        cluster["n2"].start()
        execute(cluster, "RPUSH", "history", number)
        # The other n3s take the shared address in turn. Their own peers are down, because a node
        # that is linked to them would refuse these as duplicates in any case.
        for stranger in (other["n3"] for other in clusters if other is not cluster):
            for disk in ((), emptied):
                stranger.start(*disk)
                is_too_old = bool(stranger.environment or cluster["n1"].environment)
                assert_is_refused(stranger, is_too_old=is_too_old)
                assert stranger.is_running
                stranger.kill()
        for node in cluster.running:
            assert "peer_link_up node=n3" not in node.log_since_start()
        cluster["n3"].start(*emptied)
        assert cluster.wait_until_converged()["cluster_id"] == cluster_id
        assert execute(cluster, "LRANGE", "history", 0, -1) == [b"shared", b"%d" % number]
        assert len(cluster.running) == 3
        for node in cluster.nodes:
            node.kill()
        shutil.rmtree(cluster.directory / "empty")


@pytest.mark.long
@pytest.mark.parametrize("compacts", [False, True])
def test_a_late_node_with_a_short_log_keeps_later_moves(new_cluster, compacts):
    settings = (*SMALL_LOG, *SMALL_SEGMENTS) if compacts else ()
    old, spare = new_cluster(overrides=settings), new_cluster()
    old.start()
    old.wait_until_converged()
    old["n3"].stop()

    def move(node, to):
        change_until(
            node.cluster, node.id, lambda it: it.member_move(node.id, to.client, to.peer),
            lambda member: member["peer"] == to.peer,
        )  # fmt: skip

    move(old["n3"], spare["n3"])
    for number in range(40):
        execute(old, "SET", number, "x" * 60_000)
    new = new_cluster(old, overrides=settings)
    token = readdress(new["n1"], new["n2"])
    new.start()
    assert_is_refused(new["n3"])
    assert not new["n3"].status(WAIT_S)["leader_id"]
    new["n3"].stop()
    readdress(new["n3"], token=token)

    move(new["n2"], spare["n2"])
    new["n2"].stop()
    place(new["n2"], spare["n2"].client, spare["n2"].peer)
    for _ in range(2):
        new.start()
        new.make_leader(new["n3"])
        new.wait_until_converged()
        assert execute(new, "EXISTS", *range(40)) == 40
        for node in new.nodes:
            assert peers_known_to(node) == [one.peer for one in new.nodes]
            assert not node.status(WAIT_S)["address_warning"]
            node.stop()


@pytest.mark.long
def test_an_encrypted_cluster_with_a_witness_moves_twice_and_grows(new_cluster, tmp_path):
    add_data_key(str(tmp_path / "keys"))
    options = {"roles": RoleCounts(0, 1), "overrides": [f"security.data_key_file={tmp_path}/keys"]}
    cluster = new_cluster(**options)
    cluster.start()
    for count in (1, 2):
        cluster.wait_until_converged()
        # After the move, only the witness can give this write to n2.
        cluster["n2"].stop()
        execute(cluster, "SET", "moves", count)
        cluster = new_cluster(cluster, **options)
        readdress(*reversed(cluster.nodes))
        cluster["n2"].start()
        cluster["n3"].start()
        assert execute(cluster, "GET", "moves") == b"%d" % count
        cluster.start()
    added = join(cluster, 4, "voter", client_port=cluster.base_port + 3)
    cluster.wait_until_converged()
    assert peers_known_to(added) == [one.peer for one in cluster.nodes]


@pytest.mark.long
def test_health_names_mixed_tokens_and_its_remedy_works(new_cluster):
    old = new_cluster()
    old.start()
    execute(old, "SET", "a", "1")
    old.wait_until_converged()
    new = new_cluster(old)
    for node in new.nodes:
        readdress(node)
        node.start()

    said = run_command(["health", "--nodes", ",".join(new.addresses)])

    text = said.stdout + said.stderr
    assert "the nodes have different address tokens" in text
    assert "network" not in text
    for node in new.nodes[1:]:
        node.stop()
        readdress(node, token=printed("--token", text))
        node.start()
    assert execute(new, "INCR", "a") == 2


def test_a_copy_refuses_a_fresh_disk_of_the_original_and_can_be_recovered(new_cluster):
    old = new_cluster(size=1)
    old.start()
    execute(old, "SET", "key", "value")
    new = new_cluster(old, size=1)
    node = new["n1"]
    first = readdress(node)
    shutil.rmtree(node.data_dir)
    shutil.copytree(old["n1"].data_dir, node.data_dir)
    code, log = node.run_to_exit()
    assert code == EXIT_REFUSED
    assert "member readdress" in log
    assert readdress(node) != first
    new.start()
    node.stop()

    recover = ["recover", str(node.data_dir)]
    done = run_command([*recover, "--token", printed("--token", run_command(recover).stdout)])
    pin = ["--replace", "--cluster-id", printed("--cluster-id", done.stdout)]
    assert offline(node, "pin", *pin).exit_code == 0
    new.start()
    assert peers_known_to(node) == [node.peer]
    join(new, 2, "voter", client_port=new.base_port + 1)
    assert execute(new, "GET", "key") == b"value"
