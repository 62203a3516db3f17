"""Tests that run side by side never meet at a port."""

import contextlib
import re
import socket
import subprocess
import sys

from tests.support.free_ports import claim_ports, free_base_port, free_port
from tests.support.repo import ROOT

# Linux gives outgoing connections the ports from here on; other systems begin higher.
EPHEMERAL = 32768


def test_no_outgoing_connection_can_take_a_port():
    assert max(free_base_port() for _ in range(200)) + 202 < EPHEMERAL


def test_another_process_gets_other_ports():
    own = {free_port() for _ in range(500)}
    program = "from tests.support.free_ports import *; print(*(free_port() for _ in range(500)))"
    said = subprocess.check_output([sys.executable, "-c", program], cwd=ROOT)
    assert len(said.split()) == 500
    assert own.isdisjoint(map(int, said.split()))


def test_ports_differ_before_anybody_listens():
    assert len({free_port() for _ in range(100)}) == 100


def test_no_row_has_a_port_that_is_taken():
    taken = free_port()
    with socket.create_server(("127.0.0.1", taken)):
        assert not any(0 <= taken - free_port(40) < 40 for _ in range(30))


def test_nobody_else_gets_a_port_of_a_cluster_that_does_not_listen_yet():
    bases = [free_base_port() for _ in range(20)]
    theirs = {base + row + node for base in bases for row in (0, 100, 200) for node in range(3)}
    assert len(theirs) == 20 * 9
    assert theirs.isdisjoint(free_port() for _ in range(1000))


def test_claimed_clusters_share_no_port():
    ports = []
    with contextlib.ExitStack() as locks:
        for _ in range(17):
            base, lock = claim_ports()
            ports.append(locks.enter_context(lock).getsockname()[1])
            ports += [base + row + node for row in (0, 100, 200, 300) for node in range(5)]
    assert len(set(ports)) == len(ports)
    assert max(ports) < EPHEMERAL


def test_no_module_takes_a_port_while_it_is_imported():
    """By the time its tests run, that port would have had its next turn."""
    at_import = re.compile(r"^\w+ = .*\bfree_(base_)?port\(", re.MULTILINE)
    files = (ROOT / "tests").rglob("*.py")
    assert [file.name for file in files if at_import.search(file.read_text("utf-8"))] == []
