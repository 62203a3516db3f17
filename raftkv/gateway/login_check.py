"""Tries a gateway's nodes and login, before it replaces a gateway that works.

The nodes are asked in turn, and the first refusal of the login ends the check. Nodes throttle an
address after failed logins, and all clients share the gateway's address.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterable
from typing import Final

from raftkv.client.protocol import unreachable
from raftkv.errors import ProtocolError
from raftkv.gateway.probe import Probe
from raftkv.gateway.resume.leader_watch import MAY_NOT_RESUME, UPGRADE_FIRST, is_too_old

_ANSWER_S: Final = 5.0
# Silence is no obstacle then, and would only delay the restart.
_ANSWER_S_IN_OUTAGE: Final = 1.0
# A node gives these errors only if it is sure of its users.
_REFUSALS: Final = ("WRONGPASS", "NOAUTH", "NOPERM")


async def login_problem(probes: Iterable[Probe], *, resume: bool, has_leader: bool) -> str:
    """Return why a gateway with these probes could not follow the leader, or "".

    Args:
        probes: One for each configured node.
        resume: The gateway also needs the permission to resume clients, and nodes that can.
        has_leader: The running gateway has one. Otherwise only nodes that are too old count.
    """
    problems = []
    for probe in probes:
        try:
            with contextlib.closing(probe):
                async with asyncio.timeout(_ANSWER_S if has_leader else _ANSWER_S_IN_OUTAGE):
                    refusal = await _refusal(probe, resume=resume)
        except (OSError, ProtocolError, UnicodeError) as error:
            problems.append(unreachable(probe.address, error))
            continue
        if not refusal:
            return ""
        problems.append(f"{probe.address}: {refusal}")
        if refusal.startswith(_REFUSALS):
            problems = problems[-1:]
            break
    return "; ".join(one for one in problems if has_leader or UPGRADE_FIRST in one)


async def _refusal(probe: Probe, *, resume: bool) -> str:
    answer = await probe.ask()
    if answer.refusal or not resume:
        return answer.refusal
    # A follower checks the permission too, before it says that it does not lead.
    (reply,) = await probe.exchange([(b"RAFT", b"GATEWAY", b"INFO", b"0")])
    if answer.has_old_version or is_too_old(reply):
        return UPGRADE_FIRST
    return f"{reply}; {MAY_NOT_RESUME}" if str(reply).startswith(_REFUSALS) else ""
