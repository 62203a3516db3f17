"""One large message for many subscribers, which together get more than clients may buffer."""

import contextlib
import itertools
import os
import re
import selectors
import sys
from concurrent.futures import ThreadPoolExecutor

import psutil
import pytest

from raftkv.gateway.resume.resumer import BUFFER_BYTES_MAX
from tests.support.cases import long
from tests.support.cluster.gateways import ClusterGateway
from tests.support.cluster.production import ProductionCluster
from tests.support.cluster.wire import Wire, encode
from tests.support.programs import require_release

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="reads the peak of memory from /proc"),
]

MIB = 1 << 20
TEXT = os.urandom(2 * MIB)
# The number of subscribers, and `limits.maxmemory_clients`.
SMALL, FULL = (40, 32 * MIB), (1000, 1024 * MIB)


@pytest.fixture(scope="module", params=[SMALL, *long([FULL])], ids=str)
def size(request):
    return request.param


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, size):
    overrides = (f"limits.maxmemory_clients={size[1]}",)
    with ProductionCluster(tmp_path_factory.mktemp("m"), size=1, overrides=overrides) as cluster:
        cluster.start_upgraded()
        yield cluster


def receive(expected):
    """Read from all connections at once, until each has got its bytes."""
    with selectors.DefaultSelector() as selector:
        for wire, parts in expected.items():
            selector.register(wire.socket, selectors.EVENT_READ, [*map(memoryview, parts)])
        while selector.get_map():
            ready = selector.select(60)
            assert ready, "the messages have stopped"
            for key, _ in ready:
                data = key.fileobj.recv(256 * 1024)
                assert data, "a subscriber was closed"
                while data:
                    part = key.data.pop(0)
                    is_same = data.startswith(part[: len(data)])
                    assert is_same
                    key.data[:0] = filter(len, [part[len(data) :]])
                    data = data[len(part) :]
                if not key.data:
                    selector.unregister(key.fileobj)


def subscribe(stack, address, count, *, has_patterns=False):
    """Return the subscribers, each with the bytes of the message that it must get."""
    expected = {}
    for number in range(count):
        wire = stack.enter_context(Wire(address, timeout_s=60))
        name = f"new[s{number}]" if has_patterns else "news"
        assert wire.call("PSUBSCRIBE" if has_patterns else "SUBSCRIBE", name)[2] == 1
        fields = ("pmessage", name, "news") if has_patterns else ("message", "news")
        expected[wire] = [encode(*fields, TEXT)[: -len(TEXT) - 2], TEXT, b"\r\n"]
    return expected


def publish(address, expected, processes):
    """Deliver the message; return the most processor time that another client has waited."""

    def used_s():
        return [sum(psutil.Process(one.pid).cpu_times()[:2]) for one in processes]

    with Wire(address, timeout_s=60) as other, ThreadPoolExecutor(1) as pool:
        other.call("SET", "page", TEXT[:500_000])
        received, marks = pool.submit(receive, expected), [used_s()]
        assert other.call("PUBLISH", "news", TEXT) == len(expected)
        marks.append(used_s())
        while not received.done():
            assert len(other.call("GET", "page")) == 500_000
            marks.append(used_s())
        received.result()
    return max(sum(after) - sum(before) for before, after in itertools.pairwise(marks))


@pytest.mark.parametrize("has_patterns", [False, True])
def test_direct_subscribers_share_one_copy(cluster, node, size, has_patterns):
    count, bytes_max = size
    with contextlib.ExitStack() as stack:
        expected = subscribe(stack, cluster.entry(node), count, has_patterns=has_patterns)
        node.forget_memory_peak()
        before = node.memory_bytes()
        waited_s = publish(cluster.entry(node), expected, [node])
        assert node.memory_peak_bytes() - before < bytes_max
        assert waited_s < 1


@pytest.mark.parametrize("release", ["", *long(["0.7.0"])])
def test_subscribers_of_a_gateway_share_one_copy_and_none_is_resumed(
    cluster, node, size, release, tmp_path
):
    count, bytes_max = size
    source = require_release(release, tmp_path / "source") if release else None
    with ClusterGateway(cluster, source=source) as gateway, contextlib.ExitStack() as stack:
        gateway.wait_until_ready()
        expected = subscribe(stack, gateway.app_entry, count)
        node.forget_memory_peak()
        before = node.memory_bytes()
        waited_s = publish(gateway.app_entry, expected, [node, gateway])
        assert gateway.metric("resumed_total") == 0
        assert gateway.memory_peak_bytes() < BUFFER_BYTES_MAX or release
        assert node.memory_peak_bytes() - before < bytes_max
        assert waited_s < 1


def test_a_gateway_keeps_one_copy_for_subscribers_that_read_later(cluster, node):
    text = TEXT * 4
    with ClusterGateway(cluster) as gateway, contextlib.ExitStack() as stack:
        gateway.wait_until_ready()
        subscribers = subscribe(stack, gateway.app_entry, 12)
        assert node.call("PUBLISH", "news", text) == len(subscribers)
        gateway.wait_until(lambda: not re.search(rb"omem=[1-9]", node.call("CLIENT", "LIST")))
        assert len(text) // 4 < gateway.metric("buffer_bytes") < 2 * len(text)
        receive(dict.fromkeys(subscribers, (encode("message", "news", text),)))
        gateway.wait_until(lambda: gateway.metric("buffer_bytes") < MIB)
