"""No foreign page reads a node through a browser."""

from __future__ import annotations

import pytest

from raftkv.admin.origin_check import (
    host_of,
    is_acting_origin,
    is_own_host,
    is_own_origin,
    is_served_at,
)

NAMES = ["node1.example.net:7001", "127.0.0.1:7201"]


@pytest.mark.parametrize(
    ("authority", "own"),
    [
        ("127.0.0.1:7201", True),
        ("10.1.2.3", True),
        ("[::1]:7201", True),
        ("localhost:7201", True),
        ("raftkv.localhost:7201", True),
        ("node1.example.net:7201", True),
        ("NODE1.example.net.:7201", True),
        ("evil.example.com:7201", False),
        ("node1.example.net.evil.com", False),
        ("127.0.0.1.evil.com:7201", False),
        ("localhost.evil.com", False),
        ("127.0.0.1:7201; script-src *", False),
        ("127.0.0.1@evil.com", False),
        ("", False),
    ],
)
def test_a_host_name_open_to_dns_rebinding_is_refused(authority: str, own: bool) -> None:
    assert is_own_host(authority, NAMES) is own


@pytest.mark.parametrize(
    ("origin", "own"),
    [
        (None, True),
        ("http://127.0.0.1:7201", True),
        ("https://127.0.0.1:7201", True),
        ("http://127.0.0.1:7202", True),
        ("http://127.0.0.1:3000", False),
        ("http://evil.example.com", False),
        ("null", False),
        ("file://127.0.0.1:7201", False),
        ("", False),
    ],
)
def test_only_pages_of_the_cluster_may_connect(origin: str | None, own: bool) -> None:
    assert is_own_origin(origin, "127.0.0.1:7201", ["127.0.0.1:7202"]) is own


@pytest.mark.parametrize(
    ("origin", "local", "served"),
    [
        ("10.0.0.1:7201", ("10.0.0.1", 7201), True),
        ("[fd00::1]:7201", ("fd00:0::1", 7201, 0, 0), True),
        ("node1.example.net:7201", ("10.0.0.1", 7201), True),
        ("localhost:7201", ("127.0.0.1", 7201), True),
        ("localhost:7201", ("10.0.0.1", 7201), False),
        # Whoever writes the headers can name a page of his own.
        ("10.6.6.6:7201", ("10.0.0.1", 7201), False),
        ("10.0.0.1:8080", ("10.0.0.1", 7201), False),
        ("10.0.0.1", ("10.0.0.1", 80), False),
        ("evil.example.com:7201", ("10.0.0.1", 7201), False),
        ("", ("10.0.0.1", 7201), False),
        ("10.0.0.1:7201", None, False),
        ("10.0.0.1:7201", "/a/socket", False),
    ],
)
def test_an_origin_is_local_if_it_matches_the_address_of_the_socket(
    origin: str, local: object, served: bool
) -> None:
    assert is_served_at(origin, local, NAMES) is served


def test_an_http_origin_may_not_send_commands_to_a_tls_port() -> None:
    host = "10.0.0.1:7201"
    for scheme, is_secure, may in (
        ("http", False, True), ("https", False, True), ("https", True, True), ("http", True, False),
    ):  # fmt: skip
        assert is_acting_origin(f"{scheme}://{host}", host, (), is_secure=is_secure) is may
    assert is_acting_origin(None, host, (), is_secure=True)


def test_host_of_normalizes_a_host_and_rejects_an_invalid_one() -> None:
    assert host_of("[FD00::1]:7201") == "fd00::1"
    assert host_of("a b:1") == ""
