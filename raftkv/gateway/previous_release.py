"""Every condition under which the gateway works beside nodes and gateways of release 0.7.0.

The release that no longer runs beside 0.7.0 deletes this module, and the code that its names guard.
"""

from __future__ import annotations

from typing import Final

from raftkv.gateway.routing import ProbeAnswer

# ---------------------------------------------------------------- nodes of 0.7.0


def names_no_keepalive(info: list[object]) -> bool:
    """Whether a reply to RAFT GATEWAY INFO ends before `tcp-keepalive`."""
    return len(info) < 7


def may_have_old_nodes(info: list[object]) -> bool:
    """Whether a reply to RAFT GATEWAY INFO names no cluster version, or that of 0.7.0.

    Such a cluster cannot return pops, and its nodes may not know the frames that confirm reads.
    """
    return info[7:8] in ([], [8])


def lacks_protected_mode(reply: object) -> bool:
    """Whether a node has refused `ASK_PROTECTED`, so that the gateway must judge in its place."""
    return not isinstance(reply, int)


def would_admit_outsiders(report: ProbeAnswer | None) -> bool:
    """Whether a leader without a password would give a link to a client from another machine."""
    return report is not None and report.is_protected and report.lets_outsiders_in


# ---------------------------------------------------------------- restarts from and into 0.7.0

# It reads no other version of the saved state. It ignores the fields `served`, `follows_others`
# and `returns`, and does not write them.
STATE_VERSION: Final = 7
# It resumes only with this option, so a restart adds it to a command that names no mode.
OPTIONS_TO_RESUME: Final = ("--resume",)


def asks_as_plain_gateway(*, is_check: bool, names_mode: bool) -> bool:
    """Whether `--check-restart` comes from a gateway of 0.7.0 that relays, as it does by default.

    Every later gateway names its mode there; see `OPTIONS_TO_RESUME`.
    """
    return is_check and not names_mode


def saves_no_served_cluster(served: str) -> bool:
    """Whether only the cluster ids of the saved clients can tell which cluster to stay with."""
    return not served
