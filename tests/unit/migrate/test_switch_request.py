"""What `raftkv switch` reports when it loses the cluster."""

import pytest

from raftkv.errors import IndefiniteError, NoLeaderError
from raftkv.migrate.live.record import Notes, State
from raftkv.migrate.live.switch_request import request_switch


class LostAfterTheRequest:
    def update(self, change):
        return change(State(1, 7, 1, {"redis:6379": b"redis"}, Notes(place="redis:6379")))

    def read(self):
        raise NoLeaderError("no leader")


def test_the_outcome_is_unknown_once_the_request_is_stored():
    with pytest.raises(IndefiniteError, match="may still switch"):
        request_switch(LostAfterTheRequest(), 1.5, is_unfenced=False)
