"""A URL or option that asks for security is obeyed or refused, and never ignored."""

from __future__ import annotations

from pathlib import Path

import pytest

from raftkv import AsyncClient, Client
from raftkv.cli.profile import read_profile
from raftkv.client.protocol import parse_parameters
from raftkv.errors import ConfigError
from raftkv.migrate.redis_source import parse_address
from tests.support.cli.runner import run_command
from tests.support.client.fake_cluster import FakeCluster

REFUSED = [
    "redis://{}?ssl=true",
    "redis://{}?SSL=True",
    "redis://{}?ssl",
    "redis://{}?ssl=1&ssl=0",
    "valkey://{}/0?tls=yes",
    "redis://{}?db=0&amp;useSsl=true",
    "redis://{}?secure=true",
    "redis://{}?sslmode=require",
    "redis://{}?ssl_ca_certs=ca.pem",
    "redis://{}?ssl_cert_reqs=required",
    "rediss://{}?cacert=ca.pem",
    "rediss://{}?ssl_ca_certs=",
    "rediss://{}?ssl_ca_path=authorities",
    "rediss://{}?ssl_min_version=772",
    "rediss://{}?ssl_validate_ocsp=true",
    "rediss://{}?cluster_id=" + "ab" * 16,
]


@pytest.mark.parametrize("form", REFUSED)
def test_every_reader_of_urls_refuses(cluster: FakeCluster, tmp_path: Path, form: str) -> None:
    url = form.format(f":hunter2@{cluster.addresses[0]}")
    for read in (Client, AsyncClient, Client.from_url, lambda text: parse_address(text, print)):
        with pytest.raises(ValueError, match="URL parameter") as refusal:
            read(url)
        assert "hunter2" not in str(refusal.value)
    result = run_command(["get", "k", "--nodes", url])
    assert (result.exit_code, "URL parameter" in result.stderr) == (2, True)
    (path := tmp_path / "profile.toml").write_text(f'nodes = "{form.format("a:1")}"')
    with pytest.raises(ConfigError, match="URL parameter"):
        read_profile(path)
    assert cluster.nodes[0].connections == 0


@pytest.mark.parametrize(
    ("url", "warnings"),
    [
        ("rediss://a?ssl=true&ssl_cert_reqs=required&ssl_check_hostname=True", 0),
        ("rediss://a?ssl_cert_reqs=CERT_REQUIRED", 0),
        ("rediss://a?ssl_cert_reqs=none&ssl_check_hostname=false", 2),
        ("redis://a?ssl=false&socket_timeout=5", 2),
    ],
)
def test_what_asks_for_no_more_than_the_client_does_is_accepted(url: str, warnings: int) -> None:
    assert len(parse_parameters(url)[1]) == warnings


def test_urls_cannot_name_different_files() -> None:
    with pytest.raises(ValueError, match="same ssl_ca_certs"):
        Client("rediss://a?ssl_ca_certs=one,rediss://b?ssl_ca_certs=two")


@pytest.mark.parametrize("option", ["cacert", "cert", "key"])
def test_an_empty_file_name_does_not_turn_tls_off(cluster: FakeCluster, option: str) -> None:
    address = cluster.addresses[0]
    with pytest.raises(ValueError, match="must name a file"):
        Client(address, **{option: ""})
    for words in (("get", "k", f"--{option}", ""), (f"--{option}", "", "get", "k")):
        result = run_command([*words, "--nodes", address])
        assert (result.exit_code, "must not be empty" in result.stderr) == (2, True)


@pytest.mark.parametrize("form", ["rediss://{}", "redis://reader:secret@{}"])
def test_a_view_of_one_node_refuses_what_its_client_lacks(cluster: FakeCluster, form: str) -> None:
    with Client(cluster.addresses) as client, pytest.raises(ValueError, match="of its client"):
        client.node(form.format(cluster.addresses[0]))


def test_the_files_in_a_profile_s_urls_belong_to_the_profile(tmp_path: Path) -> None:
    (path := tmp_path / "profile.toml").write_text('nodes = "rediss://a:1?ssl_ca_certs=/ca.pem"')
    assert read_profile(path).cacert == "/ca.pem"
