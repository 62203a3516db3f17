"""The config of a node that joins, and the roles of a new cluster."""

import os

import pytest

from raftkv.config.joining import files_to_provide, joining_config
from raftkv.config.loader import load_config, parse_config
from raftkv.config.writer import render_config
from raftkv.deploy.cluster_files import RoleCounts, write_cluster, write_for_hosts
from raftkv.errors import ConfigError
from raftkv.types import Member, MemberRole, NodeId


def joined(path, client, peer, *overrides, role=MemberRole.LEARNER):
    template = load_config(path, overrides=overrides).config
    new = Member(id=NodeId("n4"), client=client, peer=peer, role=role)
    text = render_config(joining_config(template, (*template.members, new), new.id))
    return parse_config(text, source="new").config


@pytest.fixture
def on_hosts(tmp_path):
    return write_for_hosts(tmp_path, ["h1", "h2", "h3"]).configs[1]


def test_a_node_on_another_host_gets_the_same_paths_and_the_files_to_copy(on_hosts):
    config = joined(on_hosts, "h4:8001", "h4:9000", "limits.maxmemory=1gb", role=MemberRole.WITNESS)
    listen = config.listen
    assert (listen.client, listen.peer) == ("0.0.0.0:8001", "0.0.0.0:9000")
    assert listen.admin == "127.0.0.1:8201"
    assert (config.node.data_dir, config.limits.maxmemory) == ("/var/lib/raftkv", 1 << 30)
    assert config.own_member.is_witness
    assert files_to_provide(config) == [
        "copy /etc/raftkv/peer.secret from another member, with mode 0600",
        "copy /etc/raftkv/password from another member, with mode 0600",
    ]


def test_a_node_on_the_same_host_gets_its_own_directory(on_hosts, tmp_path):
    assert joined(on_hosts, "h1:7002", "h1:7102").node.data_dir == "/var/lib/raftkv-n4"
    local = write_cluster(tmp_path / "local", working_directory=tmp_path).configs[1]
    config = joined(local, "127.0.0.1:7004", "127.0.0.1:7104")
    assert config.node.data_dir == os.path.abspath("data/n4")
    assert config.security.peer_secret_file == os.path.abspath("data/peer.secret")
    assert (config.listen.admin, files_to_provide(config)) == ("127.0.0.1:7204", [])


def test_a_node_binds_no_wildcard_unless_the_template_does(on_hosts):
    config = joined(on_hosts, "h4:7001", "[fd00::4]:7101", "listen.client=h2:7001")
    assert (config.listen.client, config.listen.peer) == ("h4:7001", "[::]:7101")


@pytest.mark.parametrize(
    ("plain", "bound"), [("0.0.0.0:7001", "0.0.0.0:7401"), ("", "0.0.0.0:7101")]
)
def test_a_node_with_tls_needs_its_own_certificate(on_hosts, plain, bound):
    config = joined(
        on_hosts, "h4:7101", "h4:7102", f"listen.client={plain}", "listen.client_tls=0.0.0.0:7301",
        "tls.cert_file=/c/node2.pem", "tls.key_file=/c/node2-key.pem", "tls.ca_file=/c/ca.pem",
        "tls.peers=off",
    )  # fmt: skip
    assert (bool(config.listen.client), config.listen.client_tls) == (bool(plain), bound)
    assert files_to_provide(config)[-2:] == [
        "copy /c/ca.pem from another member",
        "put a certificate for n4 at /c/node4.pem and its key at /c/node4-key.pem "
        "(`raftkv certs --member n4=h4` issues one)",
    ]


def test_a_node_advertises_the_tls_port_that_it_binds_after_the_plain_one_was_closed(on_hosts):
    config = joined(
        on_hosts, "h4:7001", "h4:7101", "listen.client=", "listen.client_tls=0.0.0.0:7301",
        "tls.cert_file=/c/node.pem", "tls.key_file=/c/node-key.pem", "tls.client_address=h2:7301",
        "tls.peers=off",
    )  # fmt: skip
    assert (config.listen.client_tls, config.tls.client_address) == ("0.0.0.0:7301", "h4:7301")


def test_a_rendered_config_loads_as_the_same_config(on_hosts):
    odd = ['node.data_dir=/a "b"\\\x01', "timing.election_timeout_ms=[900, 1000]"]
    config = load_config(on_hosts, overrides=[*odd, "limits.request_bytes_max=2mb"]).config
    assert parse_config(render_config(config), source="again").config == config


def test_a_new_cluster_lists_voters_then_observers_then_witnesses(tmp_path):
    files = write_cluster(tmp_path, nodes=4, roles=RoleCounts(1, 1), working_directory=tmp_path)
    for path in files.configs:
        loaded = load_config(path)
        roles = [member.role for member in loaded.config.members]
        assert (roles, loaded.warnings) == (["voter", "voter", "observer", "witness"], ())


@pytest.mark.parametrize(
    ("roles", "problem"),
    [(RoleCounts(3, 0), "at least one voter"), (RoleCounts(0, 2), "2 of 3 voters, not 1")],
)
def test_a_cluster_without_enough_data_voters_is_not_written(tmp_path, roles, problem):
    with pytest.raises(ConfigError, match=problem):
        write_cluster(tmp_path / "new", roles=roles, working_directory=tmp_path)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    ("role", "problem"),
    [
        ("witnes", "did you mean witness"),
        ("witness", "must form a quorum without the witnesses"),
        ("observer", "at least one must be a voter"),
    ],
)
def test_the_roles_in_a_file_are_checked(on_hosts, role, problem):
    text = on_hosts.read_text().replace("[[members]]", f'[[members]]\nrole = "{role}"')
    with pytest.raises(ConfigError, match=problem):
        parse_config(text, source="file")
