"""Sends every command, with odd arguments and in every context, to real nodes and to Redis.

    python -m tests.support.sweep.run                       # as the slow test
    python -m tests.support.sweep.run --all --only 'X.*'    # all cases of some commands

No node may stop, no reply may be an internal error or invalid RESP, and no connection may close
unless documented. Replies and resulting keys must match those of the server that `oracles` chooses,
except as listed in `differences`. For raftkv's own commands and those of JSON, they must match the
plain request in database 0. Finally, a restart must give the same state hash.
"""

from __future__ import annotations

import argparse
import contextlib
import re
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from tests.support.cluster.processes import RealCluster
from tests.support.differential.oracles import SHARED, Oracle, Servers, running_oracles
from tests.support.sweep.cases import PREFIXED, Case
from tests.support.sweep.checker import agree, faults, without_numbers
from tests.support.sweep.client import MAXMEMORY, Outcome, Server
from tests.support.sweep.contexts import PLAIN, USER, USER_RULES, Context
from tests.support.sweep.differences import ACCEPTED, Difference, same_but_for_quotation
from tests.support.sweep.plans import Plan, exhaustive_plan, full_plan

# Small enough for the requests to fit into the socket buffer while the replies are unread.
PIPELINE_CASES = 150
SETTINGS = (
    f"limits.maxmemory={MAXMEMORY}",
    # Long enough for a busy machine, but the first election waits for it.
    "timing.election_timeout_ms=[1000, 1500]",
    # Restarts are by kill -9, which the operating system's cache survives.
    "durability.sync=never",
)
# Redis checks the timeouts of blocked clients `hz` times a second.
REDIS_SETTINGS = ("--hz", "500", "--client-output-buffer-limit", "normal 32mb 0 0")
_UNKNOWN = re.compile(r"ERR (unknown|wrong number of arg)", re.IGNORECASE)
_TROUBLE = re.compile(r".*(Traceback| ERROR | CRITICAL |connection_failed).*")


class Sweep:
    """A leader, a follower and the servers to compare them with.

    Attributes:
        findings: The problems found, one line each.
        used: How often each accepted difference occurred.
        sent: Number of cases sent, by command.
        compared: Number of cases compared, by command.
        missing: Why servers could not be started; their cases are only sent to the nodes.
    """

    def __init__(self, cluster: RealCluster, oracles: Servers) -> None:
        self.findings: list[str] = []
        self.used: Counter[Difference] = Counter()
        self.sent: Counter[str] = Counter()
        self.compared: Counter[str] = Counter()
        self.missing: set[str] = set()
        self._cluster = cluster
        self._leader = cluster.wait_until_settled()
        (self._follower,) = cluster.others(self._leader)
        self._oracles = oracles

    def run(self, plan: Plan) -> None:
        """Send and check the cases of a plan."""
        for context, cases in plan.items():
            for first in range(0, len(cases), PIPELINE_CASES):
                batch = cases[first : first + PIPELINE_CASES]
                try:
                    self._check(context, batch)
                finally:
                    where = f"{context}, {batch[0].row.name} to {batch[-1].row.name}"
                    is_whole = self._cluster.running == self._cluster.nodes
                    assert is_whole, f"a node stopped: {where}\n{self._cluster.log_tails()}"

    def restart(self, *, everything: bool) -> None:
        """Kill the follower, or both nodes, and let them replay their logs."""
        cluster = self._cluster
        cluster.wait_until_converged()
        # The leader stays while the follower starts, so it has the hash from before the restart.
        self._follower.kill()
        self._follower.start()
        cluster.wait_until_converged()
        if everything:
            self._leader.kill()
            self._leader.start()
            cluster.wait_until_converged()
        for node in cluster.nodes:
            self.findings += [f"{node.id}: {one[0]}" for one in _TROUBLE.finditer(node.log_text())]

    def gaps(self) -> list[str]:
        """Return a line for each command that another server has, but that was never compared."""
        if not self.compared:
            return ["nothing was compared"]
        names = sorted(self.sent.keys() - self.compared.keys())
        return [f"{name} was never compared" for name in names if name.lower() in SHARED]

    def _server(self, oracle: Oracle) -> Server | None:
        try:
            return Server(self._oracles(oracle).address, is_redis=True)
        except pytest.skip.Exception as absence:
            self.missing.add(str(absence))
            return None

    def _check(self, context: Context, cases: Sequence[Case]) -> None:
        node = self._follower if context.at_follower else self._leader
        ours = dict(zip(cases, Server(node.client).run(context, cases), strict=True))
        self.sent.update(case.row.name for case in cases)
        for case, outcome in ours.items():
            for fault in faults(case, context, outcome):
                self._report(case, context, fault)
        answered = [case for case in cases if not self._is_refused(case, context, ours[case])]
        for oracle in Oracle:
            known = [case for case in answered if case.oracle is oracle]
            if known and (server := self._server(oracle)):
                self.compared.update(case.row.name for case in known)
                for case, theirs in zip(known, server.run(context, known), strict=True):
                    self._compare(case, context, theirs, ours[case])
        own = [case for case in answered if _is_like_plain(case, context)]
        self.compared.update(case.row.name for case in own)
        for case, plain in zip(own, Server(self._leader.client).run(PLAIN, own), strict=True):
            expected, reply = PLAIN.unwrap(plain.replies), context.unwrap(ours[case].replies)
            is_same = without_numbers(expected) == without_numbers(reply)
            if case.row.group == "json":
                is_same = expected == reply and plain.contents == ours[case].contents
            # Scripts word the error for an unknown command differently.
            is_same |= all(_UNKNOWN.search(repr(one)) for one in (expected, reply))
            if not is_same and not same_but_for_quotation(case, expected, reply):
                self._report(case, context, f"{reply!r:.300}, plain {expected!r:.300}")

    def _is_refused(self, case: Case, context: Context, outcome: Outcome) -> bool:
        reply = context.unwrap(outcome.replies)
        return self._accept(
            one for one in ACCEPTED if one.theirs is None and one.covers(case, context, reply)
        )

    def _compare(self, case: Case, context: Context, theirs: Outcome, ours: Outcome) -> None:
        if theirs.failure and not ours.failure and context.wrapper != "once":
            self._report(case, context, f"Redis: {theirs.failure}")
            return
        expected, reply = context.unwrap(theirs.replies), context.unwrap(ours.replies)
        if not agree(case.row.name, expected, reply):
            if not same_but_for_quotation(case, expected, reply) and not self._accept(
                one
                for one in ACCEPTED
                if not one.in_contents and one.explains(case, context, expected, reply)
            ):
                self._report(case, context, f"{reply!r:.300}, {case.oracle.name} {expected!r:.300}")
            return
        for (read, held), (_, found) in zip(theirs.contents, ours.contents, strict=False):
            if not agree(read[0].decode(), held, found) and not self._accept(
                one for one in ACCEPTED if one.in_contents and one.covers(case, context, reply)
            ):
                self._report(case, context, f"then {read}: {found!r:.200}, Redis {held!r:.200}")

    def _accept(self, fitting: Iterator[Difference]) -> bool:
        found = list(fitting)
        self.used.update(found)
        return bool(found)

    def _report(self, case: Case, context: Context, what: str) -> None:
        words = " ".join(repr(word[:40])[1:] for word in case.words)
        held = ", ".join(kind or "missing" for _, kind in case.keys)
        self.findings.append(f"{context}: {words} [{held}] -> {what}")


def _is_like_plain(case: Case, context: Context) -> bool:
    """Whether it is a KV or JSON command on keys, whose reply the context should not change."""
    row = case.row
    is_on_keys = row.group in ("kv", "json") and "database" not in row.syntax
    is_neutral = context.protocol == 2 and not (context.is_full or context.is_restricted)
    is_own = is_on_keys and case.odd != PREFIXED
    # The existing leases depend on the preceding cases.
    return (
        is_own and is_neutral and context != PLAIN and b"LIST" not in map(bytes.upper, case.words)
    )


@contextlib.contextmanager
def running_sweep(directory: Path) -> Iterator[Sweep]:
    """Start the servers, and create the restricted user on both sides."""
    rules = map(bytes.decode, (USER, *USER_RULES))
    with (
        RealCluster(directory, size=2, overrides=SETTINGS) as cluster,
        running_oracles(*REDIS_SETTINGS, "--user", *rules) as oracles,
    ):
        cluster.start_upgraded()
        user = (b"ACL", b"SETUSER", USER, *USER_RULES)
        assert cluster.wait_for_leader().call(*user) == b"OK"
        yield Sweep(cluster, oracles)


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--all", action="store_true", help="every case in every context")
    parser.add_argument("--only", default=".*", metavar="PATTERN", help="of the commands' names")
    parser.add_argument("--context", default=".*", metavar="PATTERN", help="such as multi-db3")
    options = parser.parse_args()
    plan = exhaustive_plan() if options.all else full_plan()
    with (
        tempfile.TemporaryDirectory() as directory,
        running_sweep(Path(directory)) as sweep,
    ):
        for context, cases in plan.items():
            if re.fullmatch(options.context, str(context)):
                chosen = [case for case in cases if re.fullmatch(options.only, case.row.name)]
                known = len(sweep.findings)
                sweep.run({context: chosen})
                print(
                    f"{context}: {len(chosen)} cases", *sweep.findings[known:], sep="\n", flush=True
                )
        known = len(sweep.findings)
        sweep.restart(everything=True)
        sweep.findings += [*sweep.missing, *sweep.gaps()]
        print(*sweep.findings[known:], sep="\n")
    sent, compared = sweep.sent.total(), sweep.compared.total()
    print(f"{sent} cases, {compared} compared, {len(sweep.findings)} findings")
    return 1 if sweep.findings else 0


if __name__ == "__main__":
    sys.exit(main())
