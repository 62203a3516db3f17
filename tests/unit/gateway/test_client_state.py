"""The transitions between the states of a gateway's client."""

import itertools

import pytest

from raftkv.gateway.resume.client_state import (
    CLOSED,
    FINISHING,
    LEAVING,
    SERVING,
    ClientEvent,
    ClientState,
    state_after,
)


@pytest.mark.parametrize("state", ClientState)
def test_a_client_can_be_closed_in_every_state(state):
    assert state_after(state, ClientEvent.CLOSE) is CLOSED


def test_no_event_makes_a_client_serve_again():
    pairs = itertools.product(ClientState, ClientEvent)
    assert SERVING not in set(itertools.starmap(state_after, pairs))


def test_only_a_serving_client_begins_to_finish_or_to_leave():
    assert state_after(SERVING, ClientEvent.FINISH) is FINISHING
    assert state_after(SERVING, ClientEvent.LEAVE) is LEAVING
    for state in (FINISHING, LEAVING, CLOSED):
        assert state_after(state, ClientEvent.FINISH) is state
        assert state_after(state, ClientEvent.LEAVE) is state
