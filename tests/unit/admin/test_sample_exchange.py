"""Every node keeps the samples of all nodes for ten minutes."""

from __future__ import annotations

import msgspec

from raftkv.admin.peer_reports import QUEUED_BYTES_MAX
from raftkv.admin.sample_exchange import SampleResponse
from raftkv.admin.samples import (
    KEPT_S,
    SAMPLES_MAX,
    SERIES_MAX,
    Reading,
    SampleSeries,
    sample_between,
)
from raftkv.types import NodeId
from tests.support.observe.exchanges import Network


def commands_at(network, name):
    """Return the commands in each sample that a node holds, by process."""
    return {
        series.process: [sample.commands for sample in series.samples]
        for series in network.nodes[name].samples.everything()
    }


def test_a_sample_is_the_growth_of_the_counters():
    before = Reading(commands=10, writes=(1, 0, 5), led_term=4)
    now = Reading(commands=25, writes=(4, 0, 6), uncommitted=7, held=2, led_term=4)
    sample = sample_between(before, now, 0, 1000)
    assert msgspec.to_builtins(sample) == [0, 1000, True, 15, 7, 2, (0, 3, 2, 1), (), ()]
    assert sample_between(now, now._replace(commands=3), 0, 1).commands == 3


def test_an_election_between_two_readings_is_a_time_without_a_leader():
    for before, now in ((4, 5), (4, 0), (0, 5), (0, 0)):
        assert not sample_between(Reading(led_term=before), Reading(led_term=now), 0, 1).had_leader


def test_a_restarted_node_gets_back_its_own_samples_and_those_of_the_others():
    network = Network("n1", "n2", "n3")
    network.nodes["n1"].reading = Reading(commands=70)
    network.sample(3)
    network.nodes["n1"].restart()
    network.sample()
    assert commands_at(network, "n1") == commands_at(network, "n2") == {
        ("n1", 1000): [70, 0, 0], ("n1", 1001): [0], ("n2", 1000): [0] * 4, ("n3", 1000): [0] * 4,
    }  # fmt: skip
    ages = {one.process: one.age_ms for one in network.nodes["n1"].samples.everything()}
    assert (ages["n1", 1000], ages["n1", 1001]) == (4000, 1000)


def test_both_sides_of_a_partition_catch_up():
    network = Network("n1", "n2", "n3")
    network.sample()
    network.cut.add("n3")
    network.nodes["n3"].reading = Reading(commands=5)
    network.sample(3)
    assert commands_at(network, "n1")["n3", 1000] == [0]
    network.cut.clear()
    network.sample()
    assert commands_at(network, "n1")["n3", 1000] == [0, 5, 0, 0, 0]
    assert commands_at(network, "n1") == commands_at(network, "n2") == commands_at(network, "n3")


def test_a_busy_link_carries_no_samples_and_loses_none():
    network = Network("n1", "n2")
    network.nodes["n1"].queued = QUEUED_BYTES_MAX + 1
    network.sample(2)
    assert list(commands_at(network, "n2")) == [("n2", 1000)]
    network.nodes["n1"].queued = 0
    network.sample()
    assert commands_at(network, "n2")["n1", 1000] == [0, 0, 0]


def test_a_delayed_frame_does_not_move_earlier_samples():
    network = Network("n1", "n2")
    network.sample()
    network.now_s += 1
    network.nodes["n1"].samples.sample([NodeId("n2")])
    network.deliver(after_s=5)
    ages = {one.process[0]: one.age_ms for one in network.nodes["n2"].samples.everything()}
    assert ages == {"n1": 6999, "n2": 7000}


def test_only_ten_minutes_are_kept():
    network = Network("n1", "n2")
    network.sample()
    network.nodes["n2"].restart()
    network.sample(KEPT_S + 20)
    lengths = {process: len(kept) for process, kept in commands_at(network, "n1").items()}
    assert lengths == {("n1", 1000): SAMPLES_MAX, ("n2", 1001): SAMPLES_MAX}


def test_the_number_of_series_is_bounded():
    network = Network("n1", "n2")
    sample = sample_between(Reading(), Reading(), 0, 1000)
    for started_ms in range(SERIES_MAX + 5):
        network.now_s += 1
        body = msgspec.msgpack.encode(
            SampleResponse(SampleSeries(("n2", started_ms), 1000, [sample]))
        )
        network.nodes["n1"].samples.received(NodeId("n2"), body)
    assert sorted(commands_at(network, "n1")) == [("n2", ms) for ms in range(5, SERIES_MAX + 5)]


def test_a_malformed_frame_is_logged_and_dropped():
    network = Network("n1", "n2")
    for body in (b"\xc1", msgspec.msgpack.encode(SampleResponse(SampleSeries(("n2", 1), 0, [])))):
        network.nodes["n1"].samples.received(NodeId("n2"), body)
    assert [name for name, _ in network.events] == ["peer_protocol_error"] * 2
    assert commands_at(network, "n1") == {}
