"""A fake name server, and the fixture that makes the DNS cache ask it."""

import socket
import threading
import time

import pytest

from raftkv.system.resolver import HOST_CACHE

WAIT_S = 20.0


class NameServer:
    """Answers while `free` is set; by default with 127.0.0.1."""

    def __init__(self) -> None:
        self.asked: list[str] = []
        self.answers: dict[str, str | OSError] = {}
        self.free = threading.Event()
        self.delay_s = 0.0

    def resolve(self, host: str, _port: object, **_options: object):
        self.asked.append(host)
        assert self.free.wait(WAIT_S)
        time.sleep(self.delay_s)
        answer = self.answers.get(host, "127.0.0.1")
        if isinstance(answer, OSError):
            raise answer
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (answer, 0))]


@pytest.fixture
def name_server(monkeypatch):
    server = NameServer()
    monkeypatch.setattr(HOST_CACHE, "resolve", server.resolve)
    HOST_CACHE.begin()
    yield server
    server.free.set()
    HOST_CACHE.begin()
