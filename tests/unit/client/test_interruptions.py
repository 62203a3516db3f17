"""An exception at each place in turn where a signal handler can raise one.

Real signals, as in test_signals.py, hit a given place once in many runs. Python runs handlers
when a function begins and when one written in C returns, which is also where it calls a profiler.
"""

from __future__ import annotations

import gc
import itertools
import sys
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from types import FrameType

import pytest

import raftkv.client
from raftkv import Client, Watch
from raftkv.client._sync.connection import Channel
from tests.support.client.interrupted import Interrupted
from tests.support.client.watch_messages import CLUSTER_ID, accepted, events, progress, watching
from tests.support.server.serving import serving
from tests.support.waiting import wait_until

CLIENT = str(Path(raftkv.client.__file__).parent)
REVISIONS = [2, 3, 5]
WAIT_S = 20.0


def interrupt(work: Callable[[], object], place: int, *, twice: bool = False) -> bool:
    """Raise at the n-th place in the client; whether the work got that far.

    With `twice`, raise again when the next function begins, which is one that cleans up.
    """
    places = itertools.count()

    def first(frame: FrameType, event: str, _: object) -> None:
        if event in ("call", "c_return") and frame.f_code.co_filename.startswith(CLIENT):
            if next(places) == place:
                if twice:
                    sys.settrace(second)
                raise Interrupted

    def second(frame: FrameType, *_: object) -> None:
        if frame.f_code.co_filename.startswith(CLIENT):
            raise Interrupted

    profiler, tracer = sys.getprofile(), sys.gettrace()
    # What other tests have left must not be finalized, and interrupted, in here.
    collects = gc.isenabled()
    gc.disable()
    sys.setprofile(first)
    try:
        work()
    except Interrupted:
        return True
    finally:
        sys.setprofile(profiler)
        sys.settrace(tracer)
        if collects:
            gc.enable()
    return False


class Node:
    """A channel to a node that tells its history from where it is asked to, a message a read."""

    def __init__(self, *_: object, **__: object) -> None:
        self.messages: Iterator[bytes] = iter(())

    def send(self, request: bytes, *, longest_s: float) -> None:
        if b"CLUSTERID" in request:
            self.messages = iter([CLUSTER_ID])
        elif b"FROM" in request:
            first = int(request.split()[-1])
            changes = [events(revision, b"k") for revision in REVISIONS if revision >= first]
            self.messages = iter([accepted(first - 1), *changes, progress(9)])

    def receive(self, *, longest_s: float) -> bytes:
        return next(self.messages, b"")

    def close(self) -> None:
        self.messages = iter(())


def follow(watch: Watch[bytes], told: list[int]) -> None:
    while (change := watch.next_change(timeout_s=0)) is not None:
        told.append(change.revision)


@pytest.mark.parametrize("twice", [False, True], ids=["once", "twice"])
def test_an_interrupted_watch_tells_every_change_once(
    twice: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftkv.client._sync.watch.open_channel", Node)
    for place in itertools.count():
        watch = Watch(watching(from_revision=1))
        told: list[int] = []
        if not interrupt(partial(follow, watch, told), place, twice=twice):
            break
        follow(watch, told)
        assert (told, watch.revision) == (REVISIONS, 9), f"interrupted at place {place}"
    assert place > 100


@pytest.mark.slow
def test_a_write_is_settled_though_waking_the_keeper_was_interrupted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def fail(*_: object, **__: object) -> None:
        raise Interrupted

    # With such a deadline the keeper does not wake by itself during the test.
    with serving() as address, Client(address, deadline_s=3600) as client:
        # Enough round trips for the keeper to start and go to sleep.
        for _ in range(100):
            client.incr("n")
        with monkeypatch.context() as patched:
            patched.setattr("raftkv.client.exactly_once._execute", fail)
            patched.setattr(client._sessions, "wake", fail)
            with pytest.raises(Interrupted):
                client.incr("n")
        assert client.incr("n") == 101
        wait_until(lambda: not client._sessions.current._unfinished, limit_s=WAIT_S)


def test_a_write_is_not_repeated_if_a_handler_raises_a_timeout_after_the_send(monkeypatch):
    send = Channel.send_some

    def send_and_raise(channel, data):
        monkeypatch.setattr(Channel, "send_some", send)
        send(channel, data)
        channel.wait(WAIT_S)
        raise TimeoutError("alarm")

    with serving() as address, Client(address, exactly_once=False) as client:
        client.incr("n")
        monkeypatch.setattr(Channel, "send_some", send_and_raise)
        with pytest.raises(raftkv.ConnectionLostError):
            client.incr("n")
        assert client.get("n") == b"2"
