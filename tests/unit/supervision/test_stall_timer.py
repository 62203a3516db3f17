"""The stall timer ticks inside commands, and nowhere else."""

from __future__ import annotations

import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from itertools import repeat
from types import SimpleNamespace

import pytest

from raftkv.errors import CommandError
from raftkv.kv.algorithms.glob_match import compile_pattern
from raftkv.kv.commands.sets import Set
from raftkv.kv.guard import GUARD, guarded
from raftkv.supervision.stall_timer import may_interrupt, ticking
from raftkv.types.build import IS_COMPILED

NO_METER = SimpleNamespace(installed=nullcontext, tick=int, loop_ran=int)


def called_through(modules: str, action):
    """Call an action from a stack of frames that belong to these modules, outermost first."""
    for name in reversed(modules.split()):
        action = eval("lambda: inner()", {"__name__": name, "inner": action})
    return action()


@pytest.mark.parametrize(
    ("stack", "allowed"),
    [
        ("raftkv.replica.replica raftkv.kv.store", True),
        ("raftkv.replica.replica raftkv.kv.store sortedcontainers.sortedlist", True),
        ("raftkv.server.net.connection raftkv.resp.parser raftkv.encoding.byte_buffer", True),
        ("raftkv.transport.link raftkv.node raftkv.server.forwarding.forwarder", not IS_COMPILED),
        ("raftkv.replica.replica raftkv.engine.core pysyncobj.syncobj", False),
        ("raftkv.replica.log.durability raftkv.storage.wal raftkv.encoding.framing", False),
        ("raftkv.replica.log.outbox raftkv.transport.link raftkv.encoding.framing", False),
        ("raftkv.server.net.connection ssl", False),
        ("raftkv.server.net.connection asyncio.sslproto", False),
        ("raftkv.replica.replica raftkv.observe.logs logging", False),
        ("raftkv.replica.replica raftkv.replica.runtime.stalls raftkv.replica.event_loop", False),
        ("raftkv.kv.store raftkv.supervision.stall_timer", False),
        ("asyncio.runners raftkv.system.safe_point", True),
        ("raftkv.replica.replica raftkv.encoding.framing", not IS_COMPILED),
        ("asyncio.runners raftkv.supervision.command_meter", not IS_COMPILED),
        ("asyncio.runners raftkv.search.words", True),
        ("asyncio.runners raftkv.search.contents.terms snowballstemmer.basestemmer", True),
        ("asyncio.runners", False),
        ("raftkv.admin.server", False),
    ],
)
def test_the_innermost_known_module_decides(stack: str, allowed: bool) -> None:
    assert called_through(stack, lambda: may_interrupt(sys._getframe())) is allowed


class Announcer:
    """Also stands in for the event loop. Every tick raises."""

    def __init__(self) -> None:
        self.ticks = 0
        self.current = None
        self.soon: list[object] = []

    def tick(self) -> None:
        self.ticks += 1
        self.current = object()
        raise MemoryError

    def end(self) -> None:
        self.current = None

    def call_soon(self, callback: object) -> None:
        self.soon.append(callback)


def test_a_command_is_interrupted_and_does_not_notice() -> None:
    announcer = Announcer()

    def command() -> None:
        while announcer.ticks < 3:
            pass

    with ticking(announcer, announcer, NO_METER):
        called_through("raftkv.kv.store", command)
    (loop_ran,) = announcer.soon
    loop_ran()
    assert announcer.current is None
    assert signal.getitimer(signal.ITIMER_VIRTUAL) == (0, 0)


@pytest.mark.parametrize("module", ["raftkv.kv.json.scanner", "raftkv.kv.store"])
def test_a_tick_tells_whether_it_interrupted_a_parser(module) -> None:
    announcer, frame = Announcer(), called_through(module, sys._getframe)
    with ticking(announcer, announcer, NO_METER):
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        signal.getsignal(signal.SIGVTALRM)(signal.SIGVTALRM, frame)
    assert announcer.is_parsing == ("json" in module)


def long_loop(members, _command=()) -> None:
    """Run a loop of the store that, when compiled, calls no interpreted code."""
    Set.empty().select(members, present=True)


def test_a_long_loop_is_announced() -> None:
    announcer = Announcer()
    rounds = repeat(b"", 10**9)
    # Made of C functions, and ends with the first announcement.
    members = map(bytes.__mul__, rounds, iter(announcer.soon.__len__, 1), strict=False)
    with ticking(announcer, announcer, NO_METER):
        long_loop(members)
    assert announcer.ticks
    assert b"" in rounds


def test_a_long_match_is_announced_without_a_frame_of_its_caller() -> None:
    announcer, matches = Announcer(), compile_pattern(b"*" + b"a" * 1000 + b"b")
    with ticking(announcer, announcer, NO_METER):
        assert any(matches(b"a" * 10_000) or announcer.ticks for _ in range(100))


def test_a_long_loop_is_stopped() -> None:
    def tick() -> None:
        GUARD.verdict = "ERR stopped" if GUARD.is_active else None

    announcer = SimpleNamespace(current=1, tick=int)
    meter, rounds = SimpleNamespace(installed=nullcontext, tick=tick), repeat(b"", 10**9)
    with ticking(None, announcer, meter), pytest.raises(CommandError, match="stopped"):
        guarded(long_loop, rounds, [0])
    assert b"" in rounds


def test_off_the_main_thread_there_is_no_timer() -> None:
    def timer() -> tuple[float, float]:
        with ticking(Announcer(), Announcer(), NO_METER):
            return signal.getitimer(signal.ITIMER_VIRTUAL)

    with ThreadPoolExecutor(1) as threads:
        assert threads.submit(timer).result() == (0, 0)
