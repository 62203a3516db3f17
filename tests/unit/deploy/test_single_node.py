"""The config of `raftkv start` without a file."""

import pytest

from raftkv.deploy.single_node import config_files_nearby, describes_a_member, single_node_config
from raftkv.errors import ConfigError


def test_the_node_listens_where_the_command_line_looks_for_it():
    loaded = single_node_config({}, [])
    assert loaded.warnings == ()
    assert [member.client for member in loaded.config.members] == ["127.0.0.1:7001"]
    assert loaded.config.node.data_dir == "raftkv-data/single-7001"
    assert loaded.config.durability.sync == "always"


def test_the_other_addresses_and_the_directory_follow_the_client_port():
    variables = {"RAFTKV_LISTEN_CLIENT": "127.0.0.1:1", "RAFTKV_LIMITS_MAXMEMORY": "5000"}
    config = single_node_config(variables, ["listen.client = 127.0.0.1:9000"]).config
    assert (config.listen.peer, config.listen.admin) == ("127.0.0.1:9100", "127.0.0.1:9200")
    assert (config.members[0].client, config.members[0].peer) == (
        "127.0.0.1:9000",
        "127.0.0.1:9100",
    )
    assert config.node.data_dir == "raftkv-data/single-9000"
    assert config.limits.maxmemory == 5000


@pytest.mark.parametrize("key", ["client", "client_tls", "peer", "admin"])
@pytest.mark.parametrize(
    ("address", "rule"), [("0.0.0.0:9000", "a loopback"), ("9000", "host:port")]
)
def test_only_loopback_addresses_are_accepted(key, address, rule):
    with pytest.raises(ConfigError, match=f"listen.{key}: must be {rule}.*'{address}'"):
        single_node_config({}, [f"listen.{key}={address}"])


def test_the_variables_of_clients_and_of_kubernetes_describe_no_member():
    variables = {"RAFTKV_NODES": "127.0.0.1:9000", "RAFTKV_NODE_SERVICE_HOST": "127.0.0.1"}
    assert not describes_a_member(variables, ["limits.maxmemory=1"])


def test_the_installed_config_counts_as_nearby(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    installed = tmp_path / "etc" / "node.toml"
    assert config_files_nearby(installed) == []
    installed.parent.mkdir()
    installed.touch()
    assert config_files_nearby(installed) == [installed]
