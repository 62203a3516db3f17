"""Logged messages and resumed subscribers under faults, in the simulator."""

import pytest

from raftkv.kv.state.local.event_queue import EventQueue
from raftkv.kv.state.local.recent_messages import RecentMessages
from raftkv.server.pipeline.pubsub_waits import PubSubWaits
from raftkv.server.pipeline.router import RequestRoute
from raftkv.server.push.event_delivery import EventDelivery
from tests.support.cases import long, slow
from tests.support.sim.disasters.run import outcome_of


@pytest.mark.parametrize("seed", [*slow([0]), *long(range(1, 20))])
def test_subscribers_get_each_message_once_or_are_closed(seed):
    outcome = outcome_of(seed, family="messages")
    assert not outcome.failure
    assert outcome.counts["subscribers_resumed"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("owner", "method"),
    [
        (EventDelivery, "replay"),
        (RecentMessages, "note_missing"),
        (EventQueue, "_note_gap"),
        (PubSubWaits, "delay"),
    ],
)
def test_a_method_that_does_nothing_is_found(monkeypatch, owner, method):
    monkeypatch.setattr(owner, method, lambda *_: RequestRoute.HERE)
    assert any("no_message_is" in outcome_of(seed, family="messages").failure for seed in range(60))
