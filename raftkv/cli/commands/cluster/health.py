"""`raftkv health`: whether the cluster takes writes, as an exit code.

The test is an empty transaction, which a majority must sync like any write but which touches no
key. A leader that is cut off, or whose disk hangs, therefore fails it whatever its status says.
"""

from __future__ import annotations

import time
from dataclasses import dataclass, replace

import click

from raftkv.cli import terminal
from raftkv.cli.diagnosis import findings
from raftkv.cli.diagnosis.causes import Cause
from raftkv.cli.diagnosis.redundancy import why_not_whole, why_too_small
from raftkv.cli.diagnosis.survey import Survey, survey
from raftkv.cli.options import Target, target_options
from raftkv.cli.waiting import wait_while
from raftkv.client.retry_policy import Request
from raftkv.errors import CommandError, IndefiniteError, RequestError
from raftkv.health.availability import why_full, why_no_writes
from raftkv.health.note import Note
from raftkv.health.verdict import Verdict, judge

_EMPTY_WRITE = Request((b"KV", b"EXEC", b"0", b"0"), reads=False, stateful=False, repeats=True)
_NOT_TESTED = "judged by the nodes' status only; the test write was refused (it needs +exec)"


@dataclass(frozen=True, slots=True)
class Check:
    """The result of a health check.

    Attributes:
        is_tested: Whether a test write was allowed.
        awaited: What `--wait` was still waiting for when its time was up.
        too_small: Why `--wait` did not wait: the cluster can never spare a voter.
    """

    survey: Survey
    verdict: Verdict
    is_tested: bool
    awaited: str = ""
    too_small: str = ""


def check(target: Target) -> Check:
    """Find out within the target's deadline whether the cluster takes writes."""
    end_s = time.monotonic() + target.deadline_s
    found = survey(target, longest_s=target.deadline_s * 0.4)
    error = _test_write(found, target, end_s)
    if error is not None and bool(error) != bool(why_no_writes(findings.facts_of(found))):
        # The cluster has changed meanwhile, for example by an election.
        found = survey(target, longest_s=end_s - time.monotonic())
    facts = replace(findings.facts_of(found, target), write_error=error)
    return Check(found, judge(facts, findings.strays(found, target)), is_tested=error is not None)


def _test_write(found: Survey, target: Target, end_s: float) -> str | None:
    """Return the value of `Facts.write_error`."""
    facts = findings.facts_of(found)
    usable = [
        node.status.address
        for node in found.nodes
        if node.failure is None or node.failure.cause is Cause.NO_PERMISSION
    ]
    absence = facts.blocking_node.absence if facts.blocking_node else None
    # A shorter command may end while the test write waits.
    is_blocked = absence and absence.busy and absence.busy.duration_ms > 1000 * target.deadline_s
    if not usable or found.conflict or is_blocked:
        return None
    if facts.leader is not None:
        usable = [facts.leader.address]
    left_s = end_s - time.monotonic()
    with replace(target, addresses=tuple(usable), deadline_s=left_s * 0.8).open() as client:
        (reply,) = client.converse([_EMPTY_WRITE])
    if isinstance(reply, CommandError) and reply.code in ("NOPERM", "OOM"):
        return why_full(facts.leader) if reply.code == "OOM" else None
    if not isinstance(reply, RequestError):
        return ""
    outcome = "was not confirmed" if isinstance(reply, IndefiniteError) else "failed"
    return f"a test write {outcome}: {reply}"


def _check_until_whole(
    target: Target, timeout_s: float, *, strict: bool, allows_outage: bool
) -> Check:
    """Repeat the check until the cluster could lose any node, or the time is up."""
    checks: list[Check] = []
    goal_index = 0

    def obstacle() -> str:
        nonlocal goal_index
        checks[:] = [check(target)]
        found = checks[0].survey
        too_small = "" if allows_outage else why_too_small(found)
        if too_small and why_too_small(found, counts_learners=True):
            checks[0] = replace(checks[0], too_small=too_small)
            return ""
        # Fixed while all nodes answer, because under load every follower lags a little.
        if found.leader is None or any(node.failure for node in found.nodes):
            goal_index = 0
        elif not goal_index:
            goal_index = found.leader.status.commit_index
        notes = checks[0].verdict.notes if strict else []
        why = checks[0].verdict.problem or why_not_whole(found, goal_index) or too_small
        if not why and checks[0].is_tested:
            # Only the test write shows how fast the disks of an idle cluster are now.
            after = survey(target, longest_s=target.deadline_s * 0.4)
            why = why_not_whole(after, goal_index, synced_index=goal_index + 1)
        return why or next((note.text for note in notes), "")

    awaited = wait_while(obstacle, timeout_s)
    return replace(checks[0], awaited=awaited)


@click.command()
@click.option("--strict", is_flag=True, help="Also exit with 1 if there is a warning.")
@click.option("--wait", is_flag=True, help="Wait until any one node could be stopped.")
@click.option("--allow-outage", is_flag=True,
              help="With --wait: accept fewer than three voters.")  # fmt: skip
@click.option("--timeout", type=click.FloatRange(min=0.001), default=600.0, metavar="SECONDS",
              show_default=True, help="With --wait: exit with 1 after this time.")  # fmt: skip
@target_options
def health(strict: bool, wait: bool, allow_outage: bool, timeout: float, target: Target) -> None:
    """Check that the cluster takes writes: exit with 0 if it does, and with 1 if not.

    Commits an empty transaction, which changes no key, and lists whatever needs attention, such as
    a node that is down. Fails if the nodes belong to different clusters. Ends by --deadline.
    In a rolling restart, run it with --wait before you stop the next node. That needs three voters;
    for a cluster of one node, it only waits until the node is ready.
    """
    try:
        if wait:
            result = _check_until_whole(target, timeout, strict=strict, allows_outage=allow_outage)
        else:
            result = check(target)
    except KeyboardInterrupt:
        raise click.Abort from None
    notes = list(result.verdict.notes)
    if result.awaited:
        notes.insert(
            0, Note(f"gave up after {timeout:g} s: {result.awaited}", "Stop no other node.")
        )
    if result.too_small:
        notes.insert(0, Note(result.too_small, "Add a voter, or give --allow-outage."))
    is_healthy = not (
        result.verdict.problem or result.awaited or result.too_small or (strict and notes)
    )
    if target.json:
        terminal.echo_json(_as_json(result, notes, is_healthy=is_healthy))
    else:
        _show(result, notes)
    if not is_healthy:
        raise SystemExit(terminal.EXIT_FAILED)


def _as_json(result: Check, notes: list[Note], *, is_healthy: bool) -> dict[str, object]:
    leader = result.survey.leader
    return {
        "healthy": is_healthy,
        "writable": not result.verdict.problem,
        "tested": result.is_tested,
        "problem": result.verdict.problem or None,
        "cluster_id": None if result.survey.conflict else result.survey.cluster_id or None,
        "leader": leader and leader.status.node_id,
        "nodes": len(result.survey.nodes),
        "answering": sum(node.failure is None for node in result.survey.nodes),
        "tolerated_failures": result.verdict.tolerated_failures,
        "warnings": [note.as_json() for note in notes],
    }


def _show(result: Check, notes: list[Note]) -> None:
    state = findings.headline(result.survey)[0]
    if result.verdict.problem:
        nodes = result.survey.nodes
        is_blind = not result.is_tested and all(node.failure for node in nodes)
        lead = (
            "cannot check the cluster"
            if is_blind or result.survey.conflict
            else "the cluster takes no writes"
        )
        line, colour = f"unhealthy: {lead}: {result.verdict.problem}", "red"
    elif notes:
        line, colour = f"degraded: the cluster takes writes; {state}", "yellow"
    else:
        line, colour = f"healthy: the cluster takes writes; {state}", "green"
    click.secho(terminal.printable_text(line), fg=colour, bold=True)
    if result.verdict.tolerated_failures is not None:
        click.echo(result.verdict.outlook)
    terminal.echo_notes(notes)
    if not result.verdict.problem and not result.is_tested:
        click.echo(_NOT_TESTED)
