"""Fixtures that the unit tests of several packages share."""

import subprocess
import sys

import pytest

from raftkv import Client
from tests.support.name_server import name_server as name_server
from tests.support.server.serving import serving


@pytest.fixture(scope="module")
def address():
    """The address of a server without consensus, in another process."""
    with serving() as given:
        yield given


@pytest.fixture
def client(address):
    """A client of that server, which it finds empty."""
    with Client(address) as made:
        made.flushall()
        yield made


@pytest.fixture
def child():
    """A process that waits until its standard input ends."""
    with subprocess.Popen(
        [sys.executable, "-c", "import sys; sys.stdin.read()"], stdin=subprocess.PIPE
    ) as process:
        yield process
        process.kill()
