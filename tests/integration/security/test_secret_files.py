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


def test_a_comment_is_not_the_password_and_a_reset_replaces_a_stored_one(tmp_path):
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
        # Release 0.2.0 stored this password for such a file.
        change = ("exec", "ACL", "SETUSER", "default", "resetpass", f">{COMMENT.decode()}")
        assert run_command([*change, *login]).exit_code == 0
        assert "WRONGPASS" in run_command(["get", "k", *login]).stderr
        reset = ("acl", "reset", "--config", str(node.config), "--password-file", path)
        secret = f"--set=security.peer_secret_file={cluster.peer_secret}"
        assert run_command([*reset, secret]).exit_code == 0
        assert ping(node, b"real")


def test_a_doubtful_file_gets_its_warning_only_if_the_login_fails(tmp_path):
    path = write(tmp_path / "password", codecs.BOM_UTF8 + b"real\r\n")
    with RealCluster(tmp_path, size=1) as cluster:
        node = start(cluster, path)
        assert ping(node, b"real")
        for text, warns in ((b"real\nmore\n", False), (b"more\nreal\n", True)):
            given = write(tmp_path / "given", text)
            result = run_command(["get", "k", "--nodes", node.client, "--password-file", given])
            assert ("several lines" in result.stderr, "WRONGPASS" in result.stderr) == (
                warns,
                warns,
            )
