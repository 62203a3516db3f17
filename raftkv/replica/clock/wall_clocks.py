"""Decides what a majority of the voters' wall clocks says about the cluster's time.

A clock's *error* is how far it is ahead of the cluster's time, which is log time plus the
replicated offset. A report takes time to arrive, so each error is a range: (least, most).

Invariant: a result other than 0 needs a quorum of clocks that are at least so far off in the same
direction. So neither a minority nor a delay can move the cluster's time.
"""

from __future__ import annotations

from typing import Final

# A larger error is removed by a step. Slewing removes a smaller one within 100 seconds.
FAR_MS: Final = 500
# Clocks agree if they differ by at most `FAR_MS`, plus their error divided by this.
_SPREAD_DIVISOR: Final = 100


def majority_error_ms(errors: list[tuple[int, int]], quorum: int) -> int:
    """Return the error that a quorum of clocks has at least; negative if they are behind."""
    if len(errors) < quorum:
        return 0
    ahead_ms = sorted([least for least, _ in errors])[-quorum]
    behind_ms = sorted([most for _, most in errors])[quorum - 1]
    return max(0, ahead_ms) + min(0, behind_ms)


def agreed_error_ms(errors: list[tuple[int, int]], quorum: int) -> int:
    """Return the majority's error if a quorum of clocks is far off and agrees on it, or else 0."""
    far = [(least, most) for least, most in errors if least > FAR_MS or most < -FAR_MS]
    error_ms = majority_error_ms(far, quorum)
    agreeing = [one for one in far if agrees(one, error_ms)]
    return error_ms if len(agreeing) >= quorum else 0


def agrees(error: tuple[int, int], error_ms: int) -> bool:
    """Whether a range of errors comes close to `error_ms`."""
    spread_ms = FAR_MS + abs(error_ms) // _SPREAD_DIVISOR
    return error[0] - spread_ms <= error_ms <= error[1] + spread_ms
