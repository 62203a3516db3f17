"""What a majority of the wall clocks says about the cluster's time."""

import pytest

from raftkv.replica.clock.wall_clocks import FAR_MS, agreed_error_ms, majority_error_ms

HOUR = 3_600_000


@pytest.mark.parametrize("sign", [1, -1])
@pytest.mark.parametrize(
    ("errors", "quorum", "slewed", "stepped"),
    [
        ((HOUR,), 1, HOUR, HOUR),
        ((HOUR,), 2, 0, 0),
        ((HOUR, 0), 2, 0, 0),
        ((HOUR, -HOUR), 2, 0, 0),
        ((HOUR, 0, 0), 2, 0, 0),
        ((HOUR, HOUR + 9, 0), 2, HOUR, HOUR),
        ((HOUR, HOUR + 9000, 5 * HOUR), 2, HOUR + 9000, HOUR + 9000),
        ((HOUR, 2 * HOUR, 0), 2, HOUR, 0),
        ((FAR_MS, FAR_MS, FAR_MS), 2, FAR_MS, 0),
        ((FAR_MS - 1, FAR_MS + 1, HOUR), 2, FAR_MS + 1, 0),
        ((HOUR, HOUR, 0, 0), 3, 0, 0),
        ((HOUR, HOUR, HOUR, 0, -HOUR), 3, HOUR, HOUR),
    ],
)
def test_only_a_majority_moves_the_time(errors, quorum, slewed, stepped, sign):
    ranges = [(sign * one, sign * one) for one in errors]
    assert majority_error_ms(ranges, quorum) == sign * slewed
    assert agreed_error_ms(ranges, quorum) == sign * stepped


def test_a_delay_is_never_taken_for_an_error():
    assert majority_error_ms([(-2000, 5), (-2000, 5), (0, 0)], 2) == 0
    assert agreed_error_ms([(-9000, -7000), (-7005, -7005)], 2) == -7000
