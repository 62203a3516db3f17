"""Run the front-end on fake replicas: `python -m tests.support.server.serve 23001 [23002 23003]`.

For redis-cli, redis-benchmark and client libraries without consensus. The nodes
share one store; the first one leads. `--proxy` sets the routing, `--plain`
replaces the store by a bare dict to see what the front-end alone costs.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import signal
from collections.abc import Sequence
from typing import Any

import uvloop

from raftkv.config.schema import WritesConfig
from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.seams import Completion
from raftkv.server.listener import ClientListener
from raftkv.types import Configuration, Member
from tests.support.fakes import FakeObserver, RunningClock
from tests.support.server.fake_replica import (
    FakeNetwork,
    FakeReplica,
    SharedStore,
    config_for,
    members,
)


class PlainReplica(FakeReplica):
    """Supports only SET and GET on a dict; gives an upper bound for throughput."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.values: dict[bytes, bytes] = {}

    def answer_proposed(self) -> None:
        proposed, self.proposed = self.proposed, []
        for run, completion in proposed:
            completion.resolve(self._run(run))

    def answer_reading(self) -> None:
        reading, self.reading = self.reading, []
        for run, completion in reading:
            completion.resolve(self._run(run))

    def propose(self, commands: Sequence[Command], completion: Completion) -> None:
        self.proposed.append((commands, completion))  # type: ignore[arg-type]
        self._schedule()

    def read(self, commands: Sequence[Command], completion: Completion) -> None:
        self.reading.append((commands, completion))  # type: ignore[arg-type]
        self._schedule()

    def _run(self, run: list[Command]) -> list[object]:
        values = self.values
        results: list[object] = []
        for command in run:
            if command[0] == Opcode.SET:
                values[command[1]] = command[2]
                results.append("OK")
            else:
                results.append(values.get(command[1]))
        return results


async def start_servers(
    shared: SharedStore, everyone: tuple[Member, ...], kind: type[FakeReplica] = FakeReplica,
    **options: Any,
) -> tuple[dict[str, FakeReplica], dict[str, ClientListener]]:  # fmt: skip
    """Start a server for each member, without a leader; the options are those of `config_for`."""
    routes: dict = {}
    replicas, listeners = {}, {}
    for member in everyone:
        replica = kind(shared, Configuration("c" * 32, everyone), member.id, automatic=True)
        config = config_for(member, everyone, **options)
        listener = ClientListener(
            replica, FakeNetwork(member.id, routes), config, shared.clock, FakeObserver()
        )
        routes[member.id] = listener.received
        replicas[member.id], listeners[member.id] = replica, listener
        await listener.start()
    return replicas, listeners


async def serve(arguments: argparse.Namespace) -> None:
    everyone = members(arguments.ports)
    replicas, listeners = await start_servers(
        SharedStore(RunningClock()),
        everyone,
        PlainReplica if arguments.plain else FakeReplica,
        writes=WritesConfig(on_follower="proxy" if arguments.proxy else "redirect"),
    )
    for replica in replicas.values():
        replica.lead(everyone[0].id)
    print("ready", os.getpid(), flush=True)
    stop = asyncio.Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(number, stop.set)
    await stop.wait()
    for listener in listeners.values():
        await listener.drain(1.0)


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("ports", nargs="+", type=int)
    parser.add_argument("--proxy", action="store_true")
    parser.add_argument("--plain", action="store_true")
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(serve(parser.parse_args()))


if __name__ == "__main__":
    main()
