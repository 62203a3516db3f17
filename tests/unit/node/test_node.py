"""What the composition root decides by itself: how a node starts, hurries and ends."""

from __future__ import annotations

import asyncio
import gc
import logging
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from raftkv.config.loader import load_config
from raftkv.config.schema import Config
from raftkv.deploy.cluster_files import write_cluster
from raftkv.node import node
from raftkv.types.peer_frames import PEER_RAFT
from tests.support.free_ports import free_base_port
from tests.support.programs import require_tool
from tests.support.repo import ROOT


@pytest.fixture
def config(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Config:
    monkeypatch.chdir(tmp_path)
    files = write_cluster(tmp_path, base_port=free_base_port())
    return load_config(files.configs[0]).config


@pytest.fixture(autouse=True)
def quiet_root() -> Iterator[None]:
    """Take down the handler that a node sets up."""
    root = logging.getLogger()
    before = list(root.handlers)
    level = root.level
    yield
    for handler in [one for one in root.handlers if one not in before]:
        root.removeHandler(handler)
        handler.close()
    root.setLevel(level)


def test_an_exception_at_startup_is_logged_and_exits_as_an_internal_error(
    config: Config, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def defect(*_: object, **__: object) -> None:
        raise RuntimeError("never thought of")

    monkeypatch.setattr(node, "recover", defect)
    assert node.run(config) == node.EXIT_INTERNAL
    line = capsys.readouterr().err
    assert "CRITICAL internal_error" in line
    assert "never thought of" in line


def test_a_loop_that_cannot_be_closed_does_not_change_how_the_node_ended(
    config: Config, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    async def damaged(_: node.Node) -> int:
        return node.EXIT_DAMAGED

    close = asyncio.Runner.close

    def failing(runner: asyncio.Runner) -> None:
        close(runner)
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(node.Node, "run", damaged)
    monkeypatch.setattr(asyncio.Runner, "close", failing)
    assert node.run(config) == node.EXIT_DAMAGED
    assert "can't start new thread" in capsys.readouterr().err


def test_recovered_objects_are_hidden_from_the_collector_before_the_first_turn(
    config: Config, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A turn that applies much lets the collector look at what is new: 180 ms of a million keys."""
    recover = node.recover
    loaded: list[list[int]] = []
    known: list[int] = []

    def recover_much(*arguments: Any, **named: Any) -> Any:
        loaded.extend([number] for number in range(100_000))
        return recover(*arguments, **named)

    async def look_and_end(_: node.AdminPort) -> None:
        known.append(len(gc.get_objects(0)))
        raise OSError("enough")

    monkeypatch.setattr(node, "recover", recover_much)
    monkeypatch.setattr(node.AdminPort, "build_server", look_and_end)
    try:
        assert node.run(config) == node.EXIT_IN_USE
    finally:
        gc.unfreeze()
    assert known[0] < len(loaded) / 2
    assert gc.isenabled()


class Follower:
    """Stands in for a replica that follows n2, and for its scheduler."""

    def __init__(self):
        self.calls = []
        self.peers = self

    def receive(self, peer, kind, body):
        self.calls.append("receive")

    def follows(self, peer):
        return peer == "n2"

    def hurry(self):
        self.calls.append("hurry")


@pytest.mark.parametrize(
    ("peer", "sizes", "hurries"),
    [
        ("n2", [100], True),
        ("n2", [8192, 8191], True),
        ("n2", [8192, 8192], False),
        ("n3", [100], False),
    ],
)
@pytest.mark.pure
def test_only_a_small_read_from_the_leader_hurries_the_turn(peer, sizes, hurries):
    subject = object.__new__(node.PeerRouter)
    subject._replica = subject._scheduler = follower = Follower()
    subject._on_frames(peer, [(PEER_RAFT, bytes(size)) for size in sizes])
    assert follower.calls == ["receive"] * len(sizes) + ["hurry"] * hurries


# Prints whether aiohttp's client is loaded with the packages of the admin server, and how many
# certificates any context has then.
_COUNT_CERTIFICATES = """
import gc, ssl, sys
from raftkv.node import node
from raftkv.config.loader import load_config

make_admin = node.AdminPort.build_server

async def make_and_end(self):
    await make_admin(self)
    contexts = [one for one in gc.get_objects() if isinstance(one, ssl.SSLContext)]
    certificates = sum(one.cert_store_stats()["x509"] for one in contexts)
    print("aiohttp.connector" in sys.modules, certificates)
    raise OSError("enough")

node.AdminPort.build_server = make_and_end
node.run(load_config(sys.argv[1]).config)
print(len(ssl.create_default_context().get_ca_certs()))
"""


@pytest.mark.slow
def test_a_node_reads_no_certificates_of_the_system(tmp_path: Path) -> None:
    """aiohttp does so when it is loaded, 45 ms in which a node that serves already is deaf."""
    config = write_cluster(tmp_path, base_port=free_base_port()).configs[0]
    certificate = tmp_path / "certificate.pem"
    openssl = require_tool("openssl")
    subprocess.run(
        [openssl, "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=authority",
         "-keyout", str(tmp_path / "key.pem"), "-out", str(certificate)],
        check=True, capture_output=True,
    )  # fmt: skip
    environment = {
        **os.environ, "PYTHONPATH": str(ROOT), "SSL_CERT_FILE": str(certificate),
        "SSL_CERT_DIR": str(tmp_path / "none"),
    }  # fmt: skip
    done = subprocess.run(
        [sys.executable, "-c", _COUNT_CERTIFICATES, str(config)],
        cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=60, check=True,
    )  # fmt: skip
    assert "address_in_use reason=enough" in done.stderr
    at_load, afterwards = done.stdout.splitlines()
    assert at_load == "True 0"
    assert afterwards == "1"
