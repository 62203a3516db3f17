"""A node that demands TLS of its clients exposes no other port in plain text by default."""

import pytest

from raftkv.config.loader import parse_config
from raftkv.config.writer import render_config
from raftkv.errors import ConfigError
from tests.support.config_files import MINIMAL

ONLY_TLS = (
    "listen.client=", "listen.client_tls=0.0.0.0:7001", "security.peer_secret_file=s",
    "tls.cert_file=c", "tls.key_file=k", "tls.ca_file=a",
)  # fmt: skip


def load(*overrides):
    return parse_config(MINIMAL, source="f", overrides=(*ONLY_TLS, *overrides)).config


@pytest.mark.parametrize(("port", "setting"), [("peer", "tls.peers"), ("admin", "tls.admin")])
def test_an_exposed_port_needs_tls_or_an_explicit_choice(port, setting):
    exposed = f"listen.{port}=0.0.0.0:7555"
    with pytest.raises(ConfigError, match=f"{setting}: is missing.*listen.{port}"):
        load(exposed)
    for choice in ("required", "off"):
        config = load(exposed, f"{setting}={choice}")
        assert parse_config(render_config(config), source="f").config == config


def test_loopback_and_a_plain_client_port_need_no_choice():
    assert load().tls.peers == "off"
    assert load("listen.client=0.0.0.0:7002", "listen.peer=0.0.0.0:7555").tls.peers == "off"
