"""Times every command on a large collection, and checks that the leader keeps its term.

    python -m tests.tools.bench.large_commands [--size 100000] [--only PATTERN] [--store]

Sends each case of `large_cases` to the leader of three nodes with default settings, and prints the
latency and any change of term. Exits with 1 after an election, or if a request got neither a result
nor a quick rejection.

With `--store` it runs in process, without nodes. It prints the CPU time of parsing, executing and
hashing, and the longest stretch in which Python could not handle a signal, during which a node
could not send busy frames.
"""

from __future__ import annotations

import argparse
import gc
import re
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from itertools import islice, pairwise
from pathlib import Path
from typing import Any, NamedTuple

from raftkv.config.schema import Limits
from raftkv.errors import CommandError
from raftkv.kv.apply.registry import PARSERS
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import WRITE_OPCODES, ErrorReply, Opcode
from raftkv.kv.lua.dry_run import has_script
from raftkv.kv.state.system.script_cache import digest_of
from raftkv.kv.store import KvStore
from tests.support.cluster.processes import RealCluster
from tests.support.cluster.wire import ReplyError, Wire, encode
from tests.support.kv.driver import apply, apply_scripts, scripting
from tests.tools.bench.large_cases import DATA_SETS, SKETCHES, Words, lines_of, loads_of, request_of

QUICK_REFUSAL_S = 2.0
REPLY_TIMEOUT_S = 120.0
TICK_S = 0.004
PIPELINE = 500
# An error that names a limit, as opposed to a mistake in a case or an unknown outcome.
_REFUSAL = re.compile(r"_max\b|too (large|many)|at most|exceed")
# These limits are met only after a document has been scanned, so they need not be quick.
_LATE_REFUSAL = re.compile(r"JSON values|JSON exceeds")


class Outcome(NamedTuple):
    """The result of one case.

    Attributes:
        seconds: Time until the reply; CPU time on the bare store.
        error: The reply, if it is an error.
        remark: The change of term, or the longest stretch without a signal.
        had_election: Whether the term changed.
    """

    seconds: float
    error: str
    remark: str = ""
    had_election: bool = False

    @property
    def has_failed(self) -> bool:
        is_refusal = _REFUSAL.search(self.error) and self.seconds < QUICK_REFUSAL_S
        is_late_refusal = _LATE_REFUSAL.search(self.error)
        return self.had_election or (bool(self.error) and not (is_refusal or is_late_refusal))


class BareStore:
    """Executes requests in this process."""

    def __init__(self) -> None:
        self._store, self._scripts, self._limits = KvStore(), scripting(), Limits()
        self._store.run_scripts_with(self._scripts)
        apply(self._store, [(int(Opcode.SET_LEVEL), cluster_version.NEWEST)])

    def takes(self, line: str) -> bool:
        """Whether the store itself knows the command."""
        return line.split()[0].encode() in PARSERS

    def send(self, requests: list[Words]) -> list[Any]:
        """Execute requests and return their results."""
        commands = [PARSERS[words[0]](words, self._limits) for words in requests]
        if any(map(has_script, commands)):
            return apply_scripts(self._store, self._scripts, (1, 1, 0), commands)
        if any(command[0] in WRITE_OPCODES for command in commands):
            return apply(self._store, commands, at_ms=1)
        return self._store.execute_all(commands)

    def measure(self, words: Words) -> Outcome:
        """Execute one request under a timer."""
        while self._store.free_slice():
            pass
        ticks = [time.thread_time()]
        before = signal.signal(signal.SIGPROF, lambda *_: ticks.append(time.thread_time()))
        signal.setitimer(signal.ITIMER_PROF, TICK_S, TICK_S)
        try:
            (result,) = self.send([words])
        except CommandError as error:
            result = ErrorReply(error.message)
        finally:
            ticks.append(time.thread_time())
            signal.setitimer(signal.ITIMER_PROF, 0)
            signal.signal(signal.SIGPROF, before)
        gap_s, from_s = max((later - one, one - ticks[0]) for one, later in pairwise(ticks))
        text = result.message if isinstance(result, ErrorReply) else ""
        remark = f"{1000 * gap_s:4.0f} ms without a signal after {from_s:.2f} s"
        return Outcome(ticks[-1] - ticks[0], text, remark)


class Nodes:
    """Sends requests to the leader of a cluster."""

    def __init__(self, cluster: RealCluster) -> None:
        self._cluster = cluster

    def takes(self, _line: str) -> bool:
        """See `BareStore`."""
        return True

    def send(self, requests: list[Words]) -> list[Any]:
        """See `BareStore`."""
        with Wire(self._cluster.wait_for_leader().client, timeout_s=REPLY_TIMEOUT_S) as wire:
            return wire.pipeline([tuple(words) for words in requests])

    def _settled_term(self) -> int:
        """Wait until all nodes have applied everything, and return the term."""
        self._cluster.wait_for_leader()
        return int(self._cluster.wait_until_converged(REPLY_TIMEOUT_S)["term"])

    def measure(self, words: Words) -> Outcome:
        """Send one request to an idle cluster, and wait until it is idle again."""
        request = encode(*words)
        before = self._settled_term()
        with Wire(self._cluster.wait_for_leader().client, timeout_s=REPLY_TIMEOUT_S) as wire:
            began = time.monotonic()
            # A node rejects an oversized request before it has read all of it.
            with suppress(ConnectionError):
                wire.send(request)
            try:
                reply = wire.read()
            except OSError as error:
                reply = ReplyError(f"no reply: {error}")
            seconds = time.monotonic() - began
        after = self._settled_term()
        text = str(reply) if isinstance(reply, ReplyError) else ""
        remark = "" if after == before else f"term {before} -> {after}"
        return Outcome(seconds, text, remark, after != before)


def _prepare(target: BareStore | Nodes, requests: Iterator[Words]) -> None:
    while some := list(islice(requests, PIPELINE)):
        for reply in target.send(some):
            assert not isinstance(reply, ErrorReply | ReplyError), reply


def run_cases(
    target: BareStore | Nodes, size: int, wanted: Callable[[str], object]
) -> Iterator[tuple[str, str, Outcome]]:
    """Yield the data set, line and outcome of each selected case."""
    values = {
        "{days}": [b"day:%d" % day for day in range(1, SKETCHES + 1)],
        "{digest}": [digest_of(b"return(#ARGV)")],
    }
    for name, data_set in DATA_SETS.items():
        lines = [
            one for one in lines_of(data_set) if wanted(f"{name}: {one}") and target.takes(one)
        ]
        if not lines:
            continue
        _prepare(target, iter([[b"FLUSHALL"], [b"SCRIPT", b"LOAD", b"return(#ARGV)"]]))
        _prepare(target, loads_of(data_set, size))
        for line in lines:
            _prepare(target, iter([[b"DEL", b"new"], [b"COPY", b"a", b"k", b"REPLACE"]]))
            if "{dump}" in line:
                values["{dump}"] = target.send([[b"DUMP", b"a"]])
            yield name, line, target.measure(request_of(line, range(size), values))


def main() -> int:
    """Measure, and print a line for each case."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--size", type=int, default=100_000, help="elements of each collection")
    parser.add_argument("--only", default="", help="regular expression for 'data set: case'")
    parser.add_argument("--store", action="store_true", help="the bare store, without nodes")
    options = parser.parse_args()
    failed = count = 0
    with ExitStack() as stack:
        if options.store:
            # As on a node, where a timer runs the collector between commands.
            gc.disable()
            target: BareStore | Nodes = BareStore()
        else:
            directory = stack.enter_context(tempfile.TemporaryDirectory())
            cluster = stack.enter_context(RealCluster(Path(directory)))
            cluster.start_upgraded()
            target = Nodes(cluster)
        for name, line, outcome in run_cases(target, options.size, re.compile(options.only).search):
            count += 1
            failed += outcome.has_failed
            verdict = "FAILED" if outcome.has_failed else ""
            notes = "  ".join(filter(None, (outcome.remark, outcome.error[:100], verdict)))
            print(f"{outcome.seconds:7.3f} s  {f'{name}: {line}':62.62}  {notes}", flush=True)
    print(f"{count} cases of {options.size:,} elements, {failed} failed")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main())
