"""Fuzz target for the Raft core: malformed messages, and valid ones at the wrong moment.

The sender is a member, so its messages may violate Raft's safety; the core must then raise
`SafetyViolationError`. It must accept or report everything else.
"""

from __future__ import annotations

import contextlib

from raftkv.engine import messages
from raftkv.engine.configuration import encode_configuration
from raftkv.engine.local_node import SafetyViolationError
from raftkv.engine.ready import KIND_COMMANDS, KIND_CONFIGURATION, KIND_NOOP, PeerMessage
from raftkv.types import NodeId
from tests.support.engine.harness import CoreCluster, named
from tests.support.fuzz.target import Script, Target, some

# Script actions other than delivering a message from B or C.
_READ, _PASS_TIME, _SETTLE, _PROPOSE = 251, 252, 253, 254


def run_core(data: bytes) -> None:
    """Send arbitrary messages to a core; each is accepted, reported, or raises a named error."""
    script = Script(data)
    subject = "A" if script.number() & 1 else "B"
    others = [name for name in "ABC" if name != subject]
    cluster = CoreCluster.led_by_first("ABC")
    core = cluster[subject].core
    with contextlib.suppress(SafetyViolationError):
        while script:
            term, commit = core.term, core.commit_index
            action = script.number()
            if action == _PASS_TIME:
                cluster.advance(script.number(2))
                cluster.step(subject)
            elif action == _SETTLE:
                cluster.step(subject)
                cluster.sync(subject)
            elif action == _PROPOSE:
                cluster.propose(subject, b"command")
            elif action == _READ:
                # A leader starts a read round; a follower asks its leader and holds a ticket.
                cluster.step(subject, reads=True, asks=True)
            else:
                sender = NodeId(others[action & 1])
                cluster.step(subject, [PeerMessage(sender, script.some())])
            assert core.term >= term
            assert core.log.last_index >= core.commit_index >= commit


def core_messages() -> list[messages.Message]:
    """Return at least one message of each type."""
    configuration = bytes((KIND_CONFIGURATION,)) + encode_configuration(named("ABC"))
    entries = [(2, bytes((KIND_NOOP,))), (2, bytes((KIND_COMMANDS,)) + b"x"), (2, configuration)]
    return [
        messages.Append(2, 9, 2, 2, 1, True, entries),
        messages.Append(2, 10, 5, 5, 2, False, []),
        messages.Append(1, 10, 2, 1, 1, False, [(1, bytes((KIND_COMMANDS,)) + b"y")]),
        messages.Heartbeat(1, 9),
        messages.AppendReply(1, 3, True, 2, False),
        messages.AppendReply(1, 3, False, 1, True),
        messages.RoundReply(1, 3),
        messages.VoteRequest(2, 9, 1, True, False),
        messages.VoteRequest(2, 9, 1, False, True),
        messages.VoteReply(2, True, False, 1 << 41),
        messages.ReadIndexRequest(1, 1),
        messages.ReadIndexReply(1, 1, 2),
        messages.ReadIndexReply(1, 1, 0),
        messages.Freshness(1, 2, 2),
        messages.DataQuorum(1, 2),
        messages.TimeoutNow(1),
    ]


def core_seeds() -> list[bytes]:
    bodies = [messages.encode(message) for message in core_messages()]
    between = bytes((_PASS_TIME, 50, 0, _SETTLE, _PROPOSE, _READ))
    return [
        bytes((subject,)) + b"".join(b"\0" + some(body) + behind for body in bodies[first:])
        for subject in (0, 1)
        for behind in (b"", between)
        for first in (0, 3, 7, 11)
    ]


TARGETS = {"raft-core": Target(run_core, core_seeds)}
