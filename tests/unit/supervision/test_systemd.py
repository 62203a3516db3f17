"""Notifications for systemd, received on a real datagram socket."""

import asyncio
import os
import sys
import time

import pytest

from raftkv.supervision.systemd import Notifier
from tests.support.deploy.systemd import WAIT_S, NotifySocket
from tests.support.fakes import FakeObserver
from tests.support.waiting import until, wait_until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="systemd is for Linux")


@pytest.fixture
def manager():
    with NotifySocket(f"@raftkv-test-{os.urandom(8).hex()}") as manager:
        yield manager


def notifier_for(name, events=None, watchdog_us="4000"):
    environment = {"NOTIFY_SOCKET": name, "WATCHDOG_USEC": watchdog_us}
    return Notifier(environment, FakeObserver() if events is None else events)


@pytest.mark.asyncio
@pytest.mark.parametrize("watchdog_us", ["", "0", "soon", "300000000"])
async def test_start_and_stop_are_reported(manager, watchdog_us):
    notifier = notifier_for(manager.name, watchdog_us=watchdog_us)
    notifier.serving(lambda: "two\nlines=1")
    notifier.stopping()
    assert manager.take() == [
        {"READY": "1", "WATCHDOG": "1", "STATUS": "two lines=1"},
        {"STOPPING": "1", "STATUS": "stopping"},
    ]


@pytest.mark.asyncio
async def test_the_start_is_reported_only_after_the_replay(manager):
    notifier, replaying = notifier_for(manager.name), [False, True, True]
    notifier.serving(lambda: "behind", replaying.pop)
    await until(lambda: not replaying)
    notifier.stopping()
    sent = [("EXTEND_TIMEOUT_USEC" in one, "READY" in one) for one in manager.take()]
    assert sent[:3] == [(True, False), (True, False), (False, True)]


@pytest.mark.asyncio
async def test_only_a_running_event_loop_feeds_the_watchdog(manager):
    notifier = notifier_for(manager.name)
    notifier.serving(lambda: "leader")
    time.sleep(0.02)  # noqa: ASYNC251
    assert len(manager.take()) == 1
    await asyncio.sleep(0.005)
    assert manager.take()[0] == {"WATCHDOG": "1", "STATUS": "leader"}
    notifier.stopping()
    await asyncio.sleep(0.005)
    assert manager.take()[-1]["STOPPING"] == "1"


@pytest.mark.asyncio
async def test_a_failure_is_logged_once_and_ready_is_sent_again(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    events = FakeObserver()
    notifier = notifier_for("notify", events)
    notifier.serving(lambda: "leader")
    await asyncio.sleep(0.005)
    assert events.names() == ["notify_failed"]
    with NotifySocket("notify") as manager:
        await asyncio.sleep(0.005)
        assert manager.take()[0]["READY"] == "1"
        notifier.stopping()


def test_only_progress_extends_the_start_timeout(manager):
    polls = []

    def progress_twice():
        polls.append(None)
        return min(len(polls), 3)

    with notifier_for(manager.name).recovering(progress_twice):
        assert manager.wait_for("STATUS") == {"STATUS": "recovering"}
        for _ in range(2):
            assert manager.wait_for("EXTEND_TIMEOUT_USEC") == {"EXTEND_TIMEOUT_USEC": "300000000"}
        wait_until(lambda: len(polls) >= 10, limit_s=WAIT_S)
    assert manager.take() == []


@pytest.mark.asyncio
async def test_nothing_runs_without_a_socket():
    events = FakeObserver()
    notifier = Notifier({}, events)
    with notifier.recovering(lambda: pytest.fail("polled")):
        notifier.serving(lambda: pytest.fail("asked"))
    notifier.stopping()
    assert events.names() == []
