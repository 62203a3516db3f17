"""Explains the error of any command that could not use the cluster.

The client's error says what happened to a request. To say why, the nodes are examined afterwards,
which takes at most `EXAMINE_S_MAX`. The command's exit code never depends on the result.
"""

from __future__ import annotations

import contextlib
from dataclasses import replace
from typing import Final

import click

from raftkv.cli.diagnosis import causes, findings
from raftkv.cli.diagnosis.causes import Cause
from raftkv.cli.diagnosis.survey import survey
from raftkv.cli.target import Target
from raftkv.errors import (
    CommandError,
    ConnectFailedError,
    ConnectionLostError,
    DeadlineExceededError,
    NoLeaderError,
)
from raftkv.health.findings import absences, conflicts, leaderless
from raftkv.health.note import Note

EXAMINE_S_MAX: Final = 3.0
# With less time, healthy nodes would be blamed.
_EXAMINE_S_MIN: Final = 1.0

_UNANSWERED: Final = (ConnectFailedError, ConnectionLostError, DeadlineExceededError, NoLeaderError)
_DENIED: Final = (Cause.NO_PASSWORD, Cause.WRONG_PASSWORD, Cause.NO_PERMISSION)


def advice(error: BaseException, target: Target) -> list[Note]:
    """Return the causes of an error with their remedies; nothing if it needs no explanation."""
    if isinstance(error, CommandError):
        failure = causes.of_error_reply(error.message)
        if failure.cause not in _DENIED:
            return []
        return [Note(failure.cause.text, findings.remedy(failure, target))]
    # Backups do not use the client; their errors name the nodes that failed.
    if isinstance(error, _UNANSWERED) or any(f"{one}: " in str(error) for one in target.addresses):
        with contextlib.suppress(KeyboardInterrupt, click.UsageError):
            return _examined(target)
    return []


def _examined(target: Target) -> list[Note]:
    found = survey(target, longest_s=min(max(target.deadline_s, _EXAMINE_S_MIN), EXAMINE_S_MAX))
    facts = findings.facts_of(found)
    # The command may not need the permission to see a node's status.
    nodes = [
        node
        for node in found.nodes
        if node.failure is None or node.failure.cause is not Cause.NO_PERMISSION
    ]
    return [
        *conflicts(facts),
        *absences(findings.facts_of(replace(found, nodes=nodes), target)),
        *leaderless(facts),
        *findings.strays(found, target),
    ]
