"""The judge of resumed_subscribers.py finds each kind of flaw, and excuses only resends."""

from __future__ import annotations

import pytest

from tests.support.chaos.deliveries import flaws


@pytest.mark.parametrize(
    ("received", "resent", "expected"),
    [
        ([1, 2, 3], [], {}),
        ([1, 2], [], {"lost": [3]}),
        ([1, 3], [2], {"lost": [2]}),
        ([1, 2, 2, 3], [1], {"repeated": [2]}),
        ([1, 2, 3, 2], [2], {}),
        ([1, 2, 2, 2, 3], [2], {"repeated": [2]}),
        ([1, 3, 2], [2], {"reordered": [2]}),
        ([1, 2, 3, 4], [], {"unacknowledged": [4]}),
    ],
)
def test_flaws_are_named_with_their_messages(
    received: list[int], resent: list[int], expected: dict[str, list[int]]
) -> None:
    assert flaws([1, 2, 3], received, resent) == expected
