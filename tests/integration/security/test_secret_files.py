"""Password files on a real node, with the command line as its client."""

import codecs

import pytest

from raftkv import Client, CommandError
from tests.support.cli.runner import run_command
from tests.support.cluster.processes import RealCluster
from tests.support.secret_files import COMMENT, write

pytestmark = pytest.mark.slow


def ping(node, password):
    with Client(node.client, password=password.decode()) as client:
        return client.ping()


def start(cluster, password_file):
    (node,) = cluster.nodes
    node.spawn(f"security.password_file={password_file}")
    cluster.wait_until(lambda: node.log.exists() and "started" in node.log.read_text(), "it serves")
    return node


def test_a_comment_is_not_the_password_unless_an_older_version_made_it_so(tmp_path):
    path = write(tmp_path / "password", COMMENT + b"\nreal\n", 0o440)
    with RealCluster(tmp_path, size=1) as cluster:
        cluster.peer_secret.chmod(0o440)
        node = start(cluster, path)
        login = ("--nodes", node.client, "--password-file", path)
        assert ping(node, b"real")
        with pytest.raises(CommandError, match="WRONGPASS"):
            ping(node, COMMENT)
        result = run_command(["set", "k", "v", *login])
        assert (result.exit_code, result.stderr) == (0, "")
        # What a node of 0.2.0, and its `acl reset`, made of this file.
        for old in (COMMENT, COMMENT + b"\nreal"):
            change = ("exec", "ACL", "SETUSER", "default", "resetpass", f">{old.decode()}")
            assert run_command([*change, *login]).exit_code == 0
            result = run_command(["get", "k", *login])
            assert result.stdout == "v\n"
            assert "Change the password" in result.stderr
        reset = ("acl", "reset", "--config", str(node.config), "--password-file", path)
        secret = f"--set=security.peer_secret_file={cluster.peer_secret}"
        assert run_command([*reset, secret]).exit_code == 0
        assert ping(node, b"real")


def test_a_byte_order_mark_locks_out_neither_people_nor_older_clients(tmp_path):
    path = write(tmp_path / "password", codecs.BOM_UTF8 + b"real\r\n")
    with RealCluster(tmp_path, size=1) as cluster:
        node = start(cluster, path)
        assert ping(node, b"real")
        assert ping(node, codecs.BOM_UTF8 + b"real")
