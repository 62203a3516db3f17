"""`raftkv init --adopt` against a real node; tests/integration/deploy types its guide."""

import json

import pytest

from raftkv.cli.profile import read_profile
from raftkv.storage.encryption_keys import add_data_key
from tests.support.cli.runner import run_command
from tests.support.cluster.processes import RealCluster
from tests.support.cluster.tls import address_of, encrypt, make_certificates

pytestmark = pytest.mark.slow


def test_adopt_keeps_the_key_and_the_users_and_adds_missing_files(tmp_path):
    old = make_certificates(tmp_path / "old")

    def adopt():
        return run_command(["init", "--adopt", "--dir", str(old)])

    def files():
        return {path: path.read_bytes() for path in old.rglob("*") if path.is_file()}

    with RealCluster(tmp_path / "cluster", size=1) as cluster:
        encrypt(cluster, old, "tls.client_certificates=required")
        cluster.start()
        node = cluster.wait_for_leader()
        node.call("ACL", "SETUSER", "app", "on", ">a b/c", "~shop:*", "+get")
        (old / "profile.toml").write_text(
            f'nodes = {json.dumps([address_of(node)])}\ncacert = "ca.pem"\n'
            'cert = "ada.pem"\nkey = "ada-key.pem"\n'
        )
        assert run_command(["pin", str(old)]).exit_code == 0
        users, before = node.call("ACL", "LIST"), files()
        refused = adopt()
        assert (refused.exit_code, files()) == (2, before)
        for name in ("backup.keys", "app-password", "gateway.pem", "backup.pem"):
            assert f"{name}: is missing" in refused.stderr

        add_data_key(str(old / "backup.keys"))
        run_command(["certs", "--dir", str(old), "--client", "gateway", "--client", "backup"])
        (old / "app-password").write_text("wrong\n")
        assert "is not the password of the existing user app" in adopt().stderr
        assert node.call("ACL", "LIST") == users
        (old / "app-password").write_text("a b/c\r\n", "utf-16")
        before = files()
        assert adopt().stdout.count("created the user") == 2
        assert set(users) < set(node.call("ACL", "LIST"))
        assert {path.name for path in before if files()[path] != before[path]} <= {".gitignore"}
        assert (old / "backup/backup.keys").read_bytes() == before[old / "backup.keys"]
        assert "app:a%20b%2Fc@" in (old / "gateway/app.env").read_text()
        for user in ("gateway", "backup"):
            path = old / user / f"{user}.toml"
            assert read_profile(path).cluster_id == node.status()["cluster_id"]
            assert "n1" in run_command(["member", "list", "--profile", str(path)]).stdout
            assert not (old / user / "ada-key.pem").exists()
        before = files()
        assert (adopt().exit_code, files()) == (0, before)
