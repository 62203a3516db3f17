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
from raftkv.cli.terminal import Note
from raftkv.cli.waiting import wait_while
from raftkv.client.retry_policy import Request
from raftkv.errors import CommandError, IndefiniteError, RequestError

_EMPTY_WRITE = Request((b"KV", b"EXEC", b"0", b"0"), reads=False, stateful=False, repeats=True)
_NOT_TESTED = "judged by the nodes' status only; the test write was refused (it needs +exec)"


@dataclass(frozen=True, slots=True)
class HealthVerdict:
    """The result of a health check.

    Attributes:
        problem: Why the cluster takes no writes; empty if it does.
        is_tested: Whether a test write was allowed.
        awaited: What `--wait` was still waiting for when its time was up.
        too_small: Why `--wait` did not wait: the cluster can never spare a voter.
    """

    survey: Survey
    problem: str
    is_tested: bool
    awaited: str = ""
    too_small: str = ""


def check(target: Target) -> HealthVerdict:
    """Find out within the target's deadline whether the cluster takes writes."""
    end_s = time.monotonic() + target.deadline_s
    found = survey(target, longest_s=target.deadline_s * 0.4)
    usable = [
        node.status.address
        for node in found.nodes
        if node.failure is None or node.failure.cause is Cause.NO_PERMISSION
    ]
    blocking = findings.blocking_node(found)
    # A shorter command may end while the test write waits.
    is_blocked = blocking and blocking.busy and blocking.busy.duration_ms > 1000 * target.deadline_s
    if not usable or found.conflict or is_blocked:
        return HealthVerdict(found, findings.why_no_writes(found), is_tested=False)
    if found.leader is not None:
        usable = [found.leader.status.address]
    left_s = end_s - time.monotonic()
    with replace(target, addresses=tuple(usable), deadline_s=left_s * 0.8).open() as client:
        (reply,) = client.converse([_EMPTY_WRITE])
    if isinstance(reply, CommandError) and reply.code == "NOPERM":
        return HealthVerdict(found, findings.why_no_writes(found), is_tested=False)
    error = reply if isinstance(reply, RequestError) else None
    if bool(error) != bool(findings.why_no_writes(found)):
        # The cluster has changed meanwhile, for example by an election.
        found = survey(target, longest_s=end_s - time.monotonic())
    return HealthVerdict(found, _problem(error, found), is_tested=True)


def _problem(error: RequestError | None, found: Survey) -> str:
    """Return why writes fail, given the error of the test write."""
    if found.conflict:
        return findings.why_no_writes(found)
    leader = found.leader.status if found.leader else None
    if error is None:
        # An empty write may pass where one that adds data does not.
        return findings.why_full(leader) if leader and findings.is_full(leader) else ""
    if isinstance(error, CommandError) and error.code == "OOM":
        return findings.why_full(leader)
    if any(node.failure is None for node in found.nodes) and (why := findings.why_no_writes(found)):
        return why
    outcome = "was not confirmed" if isinstance(error, IndefiniteError) else "failed"
    return f"a test write {outcome}: {error}"


def _check_until_whole(
    target: Target, timeout_s: float, *, strict: bool, allows_outage: bool
) -> HealthVerdict:
    """Repeat the check until the cluster could lose any node, or the time is up."""
    verdicts: list[HealthVerdict] = []
    goal_index = 0

    def obstacle() -> str:
        nonlocal goal_index
        verdicts[:] = [check(target)]
        found = verdicts[0].survey
        too_small = "" if allows_outage else why_too_small(found)
        if too_small and why_too_small(found, counts_learners=True):
            verdicts[0] = replace(verdicts[0], too_small=too_small)
            return ""
        # Fixed while all nodes answer, because under load every follower lags a little.
        if found.leader is None or any(node.failure for node in found.nodes):
            goal_index = 0
        elif not goal_index:
            goal_index = found.leader.status.commit_index
        notes = findings.notes(found, target) if strict else []
        why = verdicts[0].problem or why_not_whole(found, goal_index) or too_small
        if not why and verdicts[0].is_tested:
            # Only the test write shows how fast the disks of an idle cluster are now.
            after = survey(target, longest_s=target.deadline_s * 0.4)
            why = why_not_whole(after, goal_index, synced_index=goal_index + 1)
        return why or next((note.text for note in notes), "")

    awaited = wait_while(obstacle, timeout_s)
    return replace(verdicts[0], awaited=awaited)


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
            verdict = _check_until_whole(target, timeout, strict=strict, allows_outage=allow_outage)
        else:
            verdict = check(target)
    except KeyboardInterrupt:
        raise click.Abort from None
    notes = findings.notes(verdict.survey, target)
    if verdict.awaited:
        notes.insert(
            0, Note(f"gave up after {timeout:g} s: {verdict.awaited}", "Stop no other node.")
        )
    if verdict.too_small:
        notes.insert(0, Note(verdict.too_small, "Add a voter, or give --allow-outage."))
    is_healthy = not (verdict.problem or verdict.awaited or verdict.too_small or (strict and notes))
    if target.json:
        terminal.echo_json(_as_json(verdict, notes, is_healthy=is_healthy))
    else:
        _show(verdict, notes)
    if not is_healthy:
        raise SystemExit(terminal.EXIT_FAILED)


def _as_json(verdict: HealthVerdict, notes: list[Note], *, is_healthy: bool) -> dict[str, object]:
    leader = verdict.survey.leader
    return {
        "healthy": is_healthy,
        "writable": not verdict.problem,
        "tested": verdict.is_tested,
        "problem": verdict.problem or None,
        "cluster_id": None if verdict.survey.conflict else verdict.survey.cluster_id or None,
        "leader": leader and leader.status.node_id,
        "nodes": len(verdict.survey.nodes),
        "answering": sum(node.failure is None for node in verdict.survey.nodes),
        "warnings": [note.as_json() for note in notes],
    }


def _show(verdict: HealthVerdict, notes: list[Note]) -> None:
    state = findings.headline(verdict.survey)[0]
    if verdict.problem:
        nodes = verdict.survey.nodes
        is_blind = not verdict.is_tested and all(node.failure for node in nodes)
        lead = (
            "cannot check the cluster"
            if is_blind or verdict.survey.conflict
            else "the cluster takes no writes"
        )
        line, colour = f"unhealthy: {lead}: {verdict.problem}", "red"
    elif notes:
        line, colour = f"degraded: the cluster takes writes; {state}", "yellow"
    else:
        line, colour = f"healthy: the cluster takes writes; {state}", "green"
    click.secho(terminal.printable_text(line), fg=colour, bold=True)
    terminal.echo_notes(notes)
    if not verdict.problem and not verdict.is_tested:
        click.echo(_NOT_TESTED)
