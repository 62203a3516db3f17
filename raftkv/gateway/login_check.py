"""Tries a gateway's nodes and login, before it replaces a gateway that works.

The nodes are asked in turn, and the first refusal of the login ends the check. Nodes throttle an
address after failed logins, and all clients share the gateway's address.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterable
from typing import Final

from raftkv.client.cluster_check import WrongClusterError
from raftkv.client.protocol import unreachable
from raftkv.errors import ProtocolError
from raftkv.gateway.probe import Probe
from raftkv.gateway.resume.leader_watch import MAY_NOT_RESUME

_ANSWER_S: Final = 5.0
# A node gives these errors only if it is sure of its users.
_REFUSALS: Final = ("WRONGPASS", "NOAUTH", "NOPERM")


async def login_problem(probes: Iterable[Probe], *, resume: bool, must_answer: bool) -> str:
    """Return why a gateway with these probes could not follow the leader, or "".

    Args:
        probes: One for each configured node.
        resume: The gateway also needs the permission to resume clients.
        must_answer: The cluster is known to work. Otherwise, what an outage explains is no problem.
    """
    problems, may_be_outage = [], False
    for probe in probes:
        try:
            with contextlib.closing(probe):
                async with asyncio.timeout(_ANSWER_S):
                    refusal = await _refusal(probe, resume=resume)
        except (OSError, ProtocolError, UnicodeError) as error:
            problems.append(unreachable(probe.address, error))
            may_be_outage |= not (isinstance(error, WrongClusterError) and error.found)
            continue
        if not refusal:
            return ""
        if refusal.startswith(_REFUSALS):
            return f"{probe.address}: {refusal}"
        problems.append(f"{probe.address}: {refusal}")
        may_be_outage = True
    return "" if may_be_outage and not must_answer else "; ".join(problems)


async def _refusal(probe: Probe, *, resume: bool) -> str:
    if (refusal := (await probe.ask()).refusal) or not resume:
        return refusal
    # A follower checks the permission too, before it says that it does not lead.
    (reply,) = await probe.exchange([(b"RAFT", b"GATEWAY", b"INFO")])
    return f"{reply}; {MAY_NOT_RESUME}" if str(reply).startswith(_REFUSALS) else ""
