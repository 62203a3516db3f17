#!/usr/bin/env python3
"""Moves running applications from Redis to raftkv, and with --back also back again.

    python tests/chaos/live_move.py --server redis-8.8 --keys 500000 --stream-entries 10000 --back

Redis starts with keys of mixed types in five databases, a third of them with deadlines, and with
one stream. Celery, BullMQ, sessions, locks, counters, lists and a consumer group on that stream
use `raftkv gateway` with their libraries' default settings, and keep a ledger in files. They run
for --duration before each switch and after the last one. The final checks read the last server
directly, without the gateway.

* No acknowledged write is lost or applied twice. A request that raised may count once or not at
  all.
* Every acknowledged job ran, and every entry of the stream reached the group.
* No read was stale, and no two clients held the lock together.
* The preloaded data is whole, and keys that were deleted after the first switch stay deleted.
* No request waited longer than --max-wait.

Errors that applications saw, jobs that ran twice and refused switches are reported, and do not fail
the run. With --plant, the script itself undoes or repeats a write, and the run must fail.

Needs Celery in PYTHON_OF_APPS, BullMQ in NODE_MODULES_OF_TESTS, and the server: `redis-server` on
PATH, REDIS_8_OF_TESTS or VALKEY_OF_TESTS.

Exit code 0: all promises held. 1: one was broken; data and logs are kept.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.support.chaos import move_ledger
from tests.support.chaos.application import DefaultClients
from tests.support.chaos.move_data import (
    DEADLINE_TOLERANCE_MS,
    GROUP,
    STREAM,
    OldData,
    ask,
    stream_entries,
)
from tests.support.chaos.move_ledger import Jobs, Request, acknowledged
from tests.support.chaos.script import Script
from tests.support.cluster.one_url import end_group
from tests.support.cluster.processes import WAIT_S, RealCluster, run_raftkv, running_raftkv
from tests.support.cluster.wire import Wire, call
from tests.support.free_ports import free_port
from tests.support.waiting import wait_until

# The variable that names each server's program; Redis 7.0 is on PATH.
SERVERS = {"redis-7.0": "", "redis-8.8": "REDIS_8_OF_TESTS", "valkey-9.1": "VALKEY_OF_TESTS"}
QUEUES = ["celery", "bullmq"]
COUNTERS, LISTS = ["incr", "incr-url"], ["rpush", "rpush-url"]
LEDGERS = [*QUEUES, "sessions", "locks", "stream", "consumers", *COUNTERS, *LISTS, "reader"]
SENDERS = [*QUEUES, "celery-results", "sessions", "locks-a", "locks-b", "stream", *COUNTERS, *LISTS,
           "reader"]  # fmt: skip
SESSION_TTL_S = 86_400
USER, PASSWORD = "app", "APP_PASSWORD"
RETRY_PAUSE_S = 3.0


def answers(address: str) -> bool:
    with contextlib.suppress(OSError):
        return call(address, "PING") == b"PONG"
    return False


class Move(contextlib.ExitStack):
    """Runs Redis, the gateway and the commands of the move; all end with the `with` block.

    Attributes:
        redis: The `host:port` of Redis; likewise `gateway`.
        switches: One line of the summary for each switch.
    """

    def __init__(self, script: Script, cluster: RealCluster) -> None:
        super().__init__()
        self._script, self._options, self._directory = script, script.arguments, script.directory
        self._nodes = ("--nodes", ",".join(cluster.addresses))
        self.redis, self.gateway = (f"127.0.0.1:{free_port()}" for _ in range(2))
        self.switches: list[str] = []

    def start_redis(self) -> None:
        server = self._options.server
        variable = SERVERS[server]
        program = os.environ.get(variable) if variable else shutil.which("redis-server")
        assert program, f"{server} needs {variable or 'redis-server on PATH'}"
        (directory := self._directory / "redis").mkdir()
        settings = ["bind 127.0.0.1", f"port {self.redis.partition(':')[2]}", 'save ""',
                    "logfile redis.log"]  # fmt: skip
        if self._options.users:
            settings.append(f"user {USER} on >{PASSWORD} ~* &* +@all")
        # The move runs CONFIG REWRITE, which needs a file.
        (config := directory / "redis.conf").write_text("\n".join(settings) + "\n")
        process = subprocess.Popen([program, config], cwd=directory, start_new_session=True)
        self.callback(end_group, process)
        wait_until(lambda: answers(self.redis), f"{server} answers", WAIT_S)

    def _start(self, command: str, *arguments: str) -> subprocess.Popen[bytes]:
        out, log = (self._directory / f"{command}.{end}" for end in ("out", "log"))
        with out.open("wb") as stdout, log.open("wb") as stderr:
            options = {"cwd": self._directory, "stdout": stdout, "stderr": stderr}
            return self.enter_context(running_raftkv(command, *arguments, *self._nodes, **options))

    def _log(self, command: str) -> str:
        return " ".join((self._directory / f"{command}.log").read_text().splitlines()[-5:])

    def start_gateway(self) -> None:
        url = f"redis://{self.redis}"
        process = self._start("gateway", "--redis", url, "--listen", self.gateway)
        wait_until(lambda: process.poll() is not None or answers(self.gateway), "a gateway", WAIT_S)
        assert process.poll() is None, f"the gateway exited: {self._log('gateway')}"

    def follow(self, command: str) -> None:
        """Start `import` or `export`, and wait for its first line."""
        users = ["--users"] if self._options.users and command == "import" else []
        self._command, self._started_s, self._state = command, time.monotonic(), ""
        self._follower = self._start(command, f"redis://{self.redis}", "--follow", *users, "--json")
        wait_until(self._running_state, f"the first line of {command}", WAIT_S, pause_s=0.05)

    def _last_line(self) -> dict[str, Any]:
        lines = (self._directory / f"{self._command}.out").read_text().split("\n")[:-1]
        states = (line for line in map(json.loads, reversed(lines)) if "state" in line)
        return next(states, {"state": ""})

    def _running_state(self) -> str:
        code, line = self._follower.poll(), self._last_line()
        assert code is None, f"{self._command} exited with {code}: {self._log(self._command)}"
        if line["state"] != self._state:
            self._script.say(f"{self._command}: {json.dumps(line)}")
            self._state, self._changed_s = line["state"], time.monotonic()
        if self._state == "blocked":
            blocked_s = time.monotonic() - self._changed_s
            assert blocked_s < self._options.patience, f"{self._command} stays blocked: {line}"
        return self._state

    def wait_until_ready(self) -> float:
        """Return the time since the follower's start."""
        what, limit_s = f"{self._command} is ready", self._options.copy_limit
        wait_until(lambda: self._running_state() == "ready", what, limit_s, pause_s=0.2)
        return time.monotonic() - self._started_s

    def switch(self, ready_s: float) -> None:
        limit = self._options.max_pause
        words = ["switch", *(["--max-pause", str(limit)] if limit else []), "--json", *self._nodes]
        for refused in range(self._options.tries):
            self.wait_until_ready()
            expected_s = self._last_line()["pause_s"]
            done = run_raftkv(*words, directory=self._directory)
            said = " ".join(f"{done.stdout} {done.stderr}".split())
            self._script.say(f"switch: exit code {done.returncode}: {said}")
            if done.returncode == 0:
                pause_s = json.loads(done.stdout.splitlines()[-1])["pause_s"]
                self.switches.append(
                    f"{self._command}: ready within {ready_s:.0f} s, pause {pause_s:.3f} s "
                    f"(expected {expected_s:.3f} s), refused switches: {refused}"
                )
                break
            assert done.returncode == 1, f"switch exited with {done.returncode}: {said}"
            time.sleep(RETRY_PAUSE_S)
        else:
            raise AssertionError(f"the switch was refused {self._options.tries} times: {said}")
        code, line = self._follower.wait(WAIT_S), self._last_line()
        assert (code, line["state"]) == (0, "switched"), f"{self._command} ended: {code}, {line}"


class Load:
    """Runs the applications, and judges their ledger."""

    def __init__(self, script: Script, clients: DefaultClients, data: OldData) -> None:
        self._script, self._clients, self._data = script, clients, data

    def start(self) -> None:
        clients = self._clients
        clients.launch("move_redis_py.py", STREAM, GROUP, SESSION_TTL_S)
        clients.launch("move_celery.py", "worker", "--concurrency", 2)
        clients.launch("move_bullmq.js", "worker")
        clients.wait_for_progress(["sessions"])
        clients.launch("move_celery.py")
        clients.launch("move_bullmq.js")
        self._wait_for_all()
        self._script.say("the applications run")

    def _wait_for_all(self) -> None:
        runs = [f"runs-{name}" for name in QUEUES]
        self._clients.wait_for_progress([*SENDERS, *runs, "ledger-consumers"])

    def run_for_a_while(self) -> None:
        time.sleep(self._script.arguments.duration)
        self._wait_for_all()

    def _ledger(self, name: str) -> list[Request]:
        return [Request(**json.loads(line)) for line in self._clients.lines(f"ledger-{name}")]

    def _jobs(self, name: str) -> Jobs:
        return Jobs(self._ledger(name), self._clients.lines(f"runs-{name}"))

    def assert_served_by(self, address: str) -> None:
        """Check that new writes reach this server, which a gateway that never switched fails."""
        self._clients.wait_for_progress(["incr"])
        written = acknowledged(self._ledger("incr"), "write")[-1].reply
        with Wire(address) as wire:
            found = int(ask(wire, 1, [("GET", "incr")])[0] or 0)
        assert found >= written, f"after the switch, {address} has {found} of {written} increments"

    def finish(self, address: str) -> None:
        """Stop the senders, and give the workers and the consumers time for what is left."""
        self._clients.finish(SENDERS)

        def left() -> int:
            time.sleep(0.2)
            jobs = sum(len(self._jobs(name).never_ran) for name in QUEUES)
            return jobs + len(list(self._check_group(wire)))

        with Wire(address) as wire:
            self._clients.wait_for(lambda: -left(), 0)

    def _check_group(self, wire: Wire) -> Iterator[str]:
        ids = [entry_id.decode() for entry_id, _ in stream_entries(wire, self._data.first_live_id)]
        yield from move_ledger.check_deliveries(self._ledger("consumers"), ids)
        if pending := ask(wire, 0, [("XPENDING", STREAM, GROUP)])[0][0]:
            yield f"{pending} entries stay pending"

    def _check_sessions(self, wire: Wire) -> Iterator[str]:
        requests, final = self._ledger("sessions"), {}
        writes = [one for one in requests if one.operation == "write"]
        by_value = {str(one.subject[1]): one for one in writes}
        for key in {one.subject[0] for one in writes}:
            before_s = time.monotonic()
            value, left_ms = ask(wire, 2, [("GET", key), ("PTTL", key)])
            final[key] = value and value.decode()
            if write := by_value.get(final[key]):
                age_s, slack_s = SESSION_TTL_S - left_ms / 1000, DEADLINE_TOLERANCE_MS / 1000
                least_s, most_s = before_s - write.end_s, time.monotonic() - write.start_s
                if not least_s - slack_s <= age_s <= most_s + slack_s:
                    yield f"{key} has a wrong TTL of {left_ms} ms"
        yield from move_ledger.check_sessions(requests, final)

    def _check_celery(self, wire: Wire) -> Iterator[str]:
        """Tell a lost task from one that Celery restores only after its visibility timeout."""
        held = b"".join(ask(wire, 0, [("HVALS", "unacked")])[0]).decode()
        for job in self._jobs("celery").never_ran:
            where = "waits" if f"'{job}'" in held else "is not"
            yield f"{job} never ran and {where} in Celery's `unacked`"

    def _checks(self, wire: Wire) -> Iterator[tuple[str, Iterable[str]]]:
        def number(db: int, key: str) -> int:
            return int(ask(wire, db, [("GET", key)])[0] or 0)

        ledger = self._ledger
        for name in LISTS:
            stored = [int(item) for item in ask(wire, 1, [("LRANGE", name, 0, -1)])[0]]
            yield name, move_ledger.check_appends(ledger(name), stored)
        for name in COUNTERS:
            values = [one.reply for one in ledger(name)]
            yield name, move_ledger.check_counter(values, number(1, name))
        yield "reader", move_ledger.check_counter_reads(ledger("incr"), ledger("reader"))
        yield "sessions", self._check_sessions(wire)
        yield "locks", move_ledger.check_locks(ledger("locks"), number(0, "guarded"))
        added = [int(fields[1]) for _, fields in stream_entries(wire, self._data.first_live_id)]
        yield "stream", move_ledger.check_appends(ledger("stream"), added)
        yield "consumers", self._check_group(wire)
        yield "celery", self._check_celery(wire)
        yield "bullmq", [f"{job} never ran" for job in self._jobs("bullmq").never_ran]
        yield "preloaded keys", self._data.check_keys(wire)
        yield "preloaded stream", self._data.check_stream(wire)
        limit_s = self._script.arguments.max_wait
        for name in LEDGERS:
            slow = sorted((one.wait_s, one.operation) for one in ledger(name))[::-1]
            yield name, [f"{what} waited {s:.2f} s" for s, what in slow if s > limit_s]

    def violations(self, address: str) -> list[str]:
        """Return one line for each check that failed, with its first cases."""
        lines = []
        with Wire(address) as wire:
            for name, check in self._checks(wire):
                if cases := list(check):
                    more = f" and {len(cases) - 3} more" if len(cases) > 3 else ""
                    lines.append(f"{name}: {', '.join(cases[:3])}{more}")
        return lines

    def longest_wait_s(self) -> float:
        return max(one.wait_s for name in LEDGERS for one in self._ledger(name))

    def report(self) -> Iterator[str]:
        for name in LEDGERS:
            if requests := self._ledger(name):
                slowest = max(requests, key=lambda one: one.wait_s)
                yield (
                    f"{name}: {len(requests)} requests, {sum(bool(r.error) for r in requests)} "
                    f"raised, longest wait {slowest.wait_s:.3f} s ({slowest.operation})"
                )
        for name in QUEUES:
            jobs = self._jobs(name)
            yield (
                f"{name} jobs: {jobs.count} acknowledged, {len(jobs.never_ran)} never ran, "
                f"{len(jobs.ran_twice)} ran twice{f' {jobs.ran_twice[:5]}' * bool(jobs.ran_twice)}"
                f", longest time to a first run {jobs.delay_s:.1f} s"
            )
        kinds = move_ledger.error_kinds(self._clients.lines("errors"))
        for (name, text), count in sorted(kinds.items()):
            yield f"{name} saw {count} x {text}"
        if not kinds:
            yield "no application saw an error"


def plant(wire: Wire, bug: str) -> None:
    """Undo or repeat one INCR and one RPUSH behind the ledger's back."""
    if bug == "lost-write":
        ask(wire, 1, [("DECR", "incr"), ("LPOP", "rpush")])
    else:
        (first,) = ask(wire, 1, [("LINDEX", "rpush", 0)])
        ask(wire, 1, [("INCR", "incr"), ("RPUSH", "rpush", first)])


def move_under_load(
    script: Script, cluster: RealCluster, move: Move, load: Load, data: OldData
) -> str:
    """Make the switches, and return the address of the server that has the data now."""
    load.start()
    ready_s = move.wait_until_ready()
    load.run_for_a_while()
    move.switch(ready_s)
    load.assert_served_by(cluster.wait_for_leader().client)
    with Wire(move.gateway) as wire:
        data.delete_some(wire)
        if script.arguments.plant:
            plant(wire, script.arguments.plant)
    load.run_for_a_while()
    if not script.arguments.back:
        return cluster.wait_for_leader().client
    move.follow("export")
    move.switch(move.wait_until_ready())
    load.assert_served_by(move.redis)
    load.run_for_a_while()
    return move.redis


def run(script: Script) -> str:
    options = script.arguments
    data = OldData(options.keys, options.stream_entries)
    size = f"{options.keys} keys and {options.stream_entries} entries of {options.server}"
    with script.cluster() as cluster, Move(script, cluster) as move:
        move.start_redis()
        with Wire(move.redis) as wire:
            data.load(wire)
        script.say(f"loaded {size}")
        cluster.start_upgraded()
        move.follow("import")
        move.start_gateway()
        url = f"redis://{f'{USER}:{PASSWORD}@' if options.users else ''}{move.gateway}"
        with DefaultClients(cluster, options.patience, url=url) as clients:
            # Otherwise Celery warns at its start when the tests run as root.
            clients.environment["C_FORCE_ROOT"] = "1"
            load, violations = Load(script, clients, data), []
            try:
                address = move_under_load(script, cluster, move, load, data)
                load.finish(address)
                script.say("checking")
                violations = load.violations(address)
            finally:
                lines = [*move.switches, *load.report(), *(f"BROKEN {one}" for one in violations)]
                print("summary:", *lines, sep="\n  ", flush=True)
    assert not violations, "; ".join(violations)
    return f"{size}; {'; '.join(move.switches)}; longest wait {load.longest_wait_s():.3f} s"


def main(arguments: list[str] | None = None) -> int:
    script = Script(
        __doc__, default_duration_s=15.0, no_production="the script starts its own gateway"
    )
    add = script.parser.add_argument
    add("--server", choices=SERVERS, default="redis-7.0", help="the server to leave (redis-7.0)")
    add("--back", action="store_true", help="also move back to that server")
    add("--users", action="store_true", help="the applications log in, and the move copies users")
    add("--plant", choices=("lost-write", "doubled-write"), help="the run must then fail")
    add("--max-pause", type=float, metavar="SECONDS", help="passed to `raftkv switch`")
    script.add_number("--keys", 500_000, "keys before the move")
    script.add_number("--stream-entries", 10_000, "entries of the stream before the move")
    script.add_number("--tries", 5, "give up after this many refusals of one switch")
    script.add_number("--max-wait", 3.0, "the longest that a request may wait", "SECONDS")
    script.add_number("--copy-limit", 3600.0, "give up if a copy is not ready by then", "SECONDS")
    # This is long enough for BullMQ to recover a job whose lock has expired.
    script.add_number("--patience", 100.0, "give up after this time without progress", "SECONDS")
    return script.main(run, arguments)


if __name__ == "__main__":
    sys.exit(main())
