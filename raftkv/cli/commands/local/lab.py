"""`raftkv lab`: demonstrate consensus by injecting faults into a temporary cluster.

The cluster is created in a temporary directory and deleted afterwards. The command cannot be
pointed at a real cluster.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import random
import signal
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from pathlib import Path

import click
from click.core import ParameterSource

from raftkv.cli import terminal
from raftkv.cli.commands.local.lab_view import JsonView, LabView, LinesView, LiveView
from raftkv.cli.commands.nodes.node import OBSERVERS, WITNESSES, refuse
from raftkv.deploy.cluster_files import RoleCounts
from raftkv.deploy.ports import NoPortsError
from raftkv.errors import ConfigError, RaftKvError
from raftkv.lab.checker import Check
from raftkv.lab.cluster import LAB_SETTINGS, LabCluster, sweep_abandoned
from raftkv.lab.load import LabLoad
from raftkv.lab.run import LabRun
from raftkv.lab.scenarios import SCENARIOS, Scenario

# Mean pause between a client's requests: short enough to reveal every outage, long enough for a
# laptop. The web lab is slower, so that single writes can be followed and runs can last hours.
_THINK_S = 0.01
_WEB_THINK_S = 0.04
_EPILOG = "\b\nScenarios:\n" + "\n".join(
    f"  {one.name:<16} {one.title}" for one in SCENARIOS.values()
)


@click.command(epilog=_EPILOG)
@click.argument("scenarios", nargs=-1, type=click.Choice(list(SCENARIOS)), metavar="[SCENARIO]...")
@click.option("--nodes", type=click.Choice(["3", "4", "5", "6", "7"]), default="3",
              show_default=True, help="Number of nodes: 3 or 5, plus the observers.")  # fmt: skip
@OBSERVERS
@WITNESSES
@click.option("--clients", type=click.IntRange(1, 32), default=4, show_default=True, metavar="N",
              help="Number of clients that write and read continuously.")  # fmt: skip
@click.option("--hold", "hold_s", type=click.FloatRange(0.5, 60.0), default=3.0,
              show_default=True, metavar="SECONDS",
              help="Minimum duration of each fault.")  # fmt: skip
@click.option("--duration", "duration_s", type=click.FloatRange(min=1.0), metavar="SECONDS",
              help="Repeat scenarios at random for this long.")  # fmt: skip
@click.option("--seed", type=int, metavar="N", help="Random seed, to repeat a run.")
@click.option("--base-port", type=click.IntRange(1024, 65000), metavar="PORT",
              help="First port of a range of 40.  [default: any free range]")  # fmt: skip
@click.option("--keep", is_flag=True, help="Keep the directory, with data and logs.")
@click.option("--json", "json_output", is_flag=True, help="Write JSON, one event per line.")
@click.option("--web", is_flag=True,
              help="Inject faults yourself in the browser, until Ctrl-C.")  # fmt: skip
@click.option(
    "--save",
    "saved",
    type=click.Path(dir_okay=False, writable=True, path_type=Path),
    metavar="FILE",
    help="With --web: on exit, save a page that replays the run.",
)
@click.pass_context
def lab(
    context: click.Context, scenarios: tuple[str, ...], nodes: str, clients: int, hold_s: float,
    duration_s: float | None, seed: int | None, base_port: int | None, keep: bool,
    json_output: bool, web: bool, saved: Path | None, observers: int | None,
    witnesses: int | None,
) -> None:  # fmt: skip
    """Inject faults into a temporary cluster on this machine and watch it recover.

    Starts real nodes, injects one fault after another while clients write and read, and explains
    what happens. At the end it checks that every acknowledged write is on every node, no
    rejected write was applied, no read was stale, and every increment counted once.

    Needs no privileges. The cluster uses a temporary directory and its own ports, so it cannot
    affect your clusters.

    \b
    raftkv lab                            every scenario once, in about two minutes
    raftkv lab kill-leader partition      these two
    raftkv lab --nodes 5 --duration 600   random scenarios for ten minutes
    raftkv lab --web                      cut links and kill nodes in the browser

    The exit code is 0 if all checks pass. It is 1 if a check fails or the cluster did not
    recover; the data and logs are then kept, and their directory is printed.
    """
    if saved is not None and not saved.absolute().parent.is_dir():
        raise click.UsageError(f"--save: there is no directory {saved.absolute().parent}")
    if saved is not None and not web:
        raise click.UsageError("--save needs --web, which records the run")
    if web and ParameterSource.COMMANDLINE in map(
        context.get_parameter_source, ("hold_s", "duration_s")
    ):
        raise click.UsageError("--web cannot be combined with --hold or --duration")
    roles = RoleCounts(observers or 0, witnesses or 0)
    if (voters := int(nodes) - roles.observers) not in (3, 5):
        raise click.UsageError(f"--nodes minus --observers must be 3 or 5, got {voters}")
    try:
        roles.for_nodes(int(nodes))
    except ConfigError as error:
        refuse(error)
    seed = random.SystemRandom().getrandbits(32) if seed is None else seed
    source = random.Random(seed)
    chosen = [SCENARIOS[name] for name in scenarios or SCENARIOS]
    view: LabView = JsonView() if json_output else LinesView()
    if not json_output and terminal.is_terminal():
        view = LiveView()
    for directory in sweep_abandoned():
        terminal.echo_error(f"cleaned up after a lab that was killed: {directory}")
    view.report_event("start", f"raftkv lab --seed {seed}: {nodes} nodes, {clients} clients")
    try:
        cluster = LabCluster(int(nodes), roles=roles, base_port=base_port, settings=LAB_SETTINGS)
        cluster.keep = keep
        think_s = _WEB_THINK_S if web else _THINK_S
        load = LabLoad(cluster.clients, clients=clients, source=source, think_s=think_s)
        if web:
            # Imported lazily: only --web needs the HTTP server.
            from raftkv.cli.commands.local.lab_web import WebLab

            offered = list(dict.fromkeys(chosen))
            page = WebLab(cluster, load, view, source=source, scenarios=offered, saved=saved)
            is_kept = asyncio.run(_run(view, page.run, lambda: page.lead(clients)))
        else:
            run = LabRun(cluster, load, view, source=source, hold_s=hold_s)
            plan = _plan(chosen, source, duration_s)
            is_kept = asyncio.run(_run(view, run, lambda: _follow(run, plan, clients)))
    except KeyboardInterrupt, asyncio.CancelledError:
        raise SystemExit(terminal.EXIT_FAILED) from None
    except (NoPortsError, OSError) as error:
        terminal.echo_error(error, as_json_line=json_output)
        raise SystemExit(terminal.EXIT_IN_USE) from None
    raise SystemExit(0 if is_kept else terminal.EXIT_FAILED)


def _plan(
    chosen: Sequence[Scenario], source: random.Random, duration_s: float | None
) -> Iterator[tuple[int, int | None, Scenario]]:
    """Yield (number, total count or None, scenario) for each scenario to run."""
    if duration_s is None:
        for number, scenario in enumerate(chosen, 1):
            yield number, len(chosen), scenario
        return
    end_s = time.monotonic() + duration_s
    bag: list[Scenario] = []
    for number in itertools.count(1):
        bag = bag or source.sample(chosen, len(chosen))
        yield number, None, bag.pop()
        if time.monotonic() >= end_s:
            return


async def _follow(
    run: LabRun, plan: Iterator[tuple[int, int | None, Scenario]], clients: int
) -> list[Check]:
    """Run the planned scenarios and return the results of the consistency checks."""
    await run.begin(clients)
    for number, count, scenario in plan:
        await run.perform(number, count, scenario)
        if run.is_ending:
            break
    return await run.run_checks()


async def _run(view: LabView, run: LabRun, act: Callable[[], Awaitable[list[Check]]]) -> bool:
    """Run `act` under client load, print the consistency checks, and return whether all passed."""
    cluster, load = run.cluster, run.load
    checks: list[Check] = []
    failure = ""
    async with cluster:
        with _ended_by_signals(view, run):
            try:
                view.begin(cluster, load)
                checks = await act()
            except RaftKvError as error:
                failure = str(error)
            finally:
                await view.close()
                await load.close()
        is_kept = not failure and all(check.holds for check in checks)
        cluster.keep = cluster.keep or not is_kept
        view.verdict(run.results, checks)
    kept = f" Data and logs: {cluster.directory}" if cluster.keep else ""
    if is_kept:
        view.end(f"All checks passed.{kept}", good=True)
    else:
        what = f"The cluster failed: {failure}." if failure else "A check failed."
        view.end(what + kept, good=False)
    return is_kept


@contextlib.contextmanager
def _ended_by_signals(view: LabView, run: LabRun) -> Iterator[None]:
    """End the run gracefully on Ctrl-C, and at once on a second Ctrl-C, SIGTERM or SIGHUP."""
    task = asyncio.current_task()
    assert task is not None
    loop = asyncio.get_running_loop()

    def ask() -> None:
        if run.is_ending:
            task.cancel()
            return
        run.is_ending = True
        view.report_event("stop", "removing faults and checking; Ctrl-C again exits at once")

    loop.add_signal_handler(signal.SIGINT, ask)
    for number in (signal.SIGTERM, signal.SIGHUP):
        loop.add_signal_handler(number, task.cancel)
    try:
        yield
    finally:
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            loop.remove_signal_handler(number)
