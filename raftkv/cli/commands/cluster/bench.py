"""`raftkv bench`: measure the throughput and latency of a running cluster.

This module has the options, leader discovery and the report. cli.benchmark.load generates the load
in this process, and the report warns if that was the bottleneck.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import click

from raftkv import Client
from raftkv.cli import terminal
from raftkv.cli.options import Target, target_options
from raftkv.client.protocol import encode_text
from raftkv.encoding.text import count_of

if TYPE_CHECKING:
    from raftkv.cli.benchmark.load import Load, LoadResult

READ_SHARES = {"set": 0.0, "get": 1.0, "mixed": 0.9}
DURATION_S_DEFAULT = 10.0
# Time limit of a run that is bounded by --requests.
DURATION_S_MAX = 3600.0
# Requests in flight are held in memory here and in the cluster.
IN_FLIGHT_BYTES_MAX = 256 * 1024 * 1024
# Above this CPU share, the load generator may be the bottleneck.
BUSY_SHARE = 0.9
_SPARKS = "▁▂▃▄▅▆▇█"
_SPARKLINE_WIDTH = 60
# What each error code means for the request.
_MEANINGS = {
    "MOVED": "not executed: another node leads",
    "CLUSTERDOWN": "not executed: no leader",
    "NOTAPPLIED": "not executed",
    "UNKNOWN": "perhaps executed",
    "connection lost": "perhaps executed",
    "no reply": "perhaps executed",
    "not sent": "not executed: the cluster was too far behind",
}


def load_options[Function: Callable[..., Any]](function: Function) -> Function:
    """Add the workload options to a command, which receives them as `load`."""

    @click.option("--clients", "-c", type=click.IntRange(1, 10_000), default=50,
                  show_default=True, help="Number of connections.")  # fmt: skip
    @click.option("--pipeline", "-P", type=click.IntRange(1, 10_000), default=1,
                  show_default=True, help="Requests in flight on each connection.")  # fmt: skip
    @click.option("--value-size", "-s", type=click.IntRange(0, 64 * 1024 * 1024), default=100,
                  metavar="BYTES", show_default=True, help="Size of each value.")  # fmt: skip
    @click.option("--keys", "-k", type=click.IntRange(1, 100_000_000), default=100_000,
                  show_default=True, help="Number of distinct keys.")  # fmt: skip
    @click.option("--duration", "-d", type=click.FloatRange(0.1, DURATION_S_MAX), default=None,
                  metavar="SECONDS", help="Duration of the benchmark. [default: 10]")  # fmt: skip
    @click.option("--requests", "-r", type=click.IntRange(1, 1_000_000_000), default=None,
                  metavar="COUNT", help="Stop after this many requests.")  # fmt: skip
    @click.option("--rate", type=click.FloatRange(0.1, 1_000_000), default=None,
                  metavar="PER-SECOND",
                  help="Open loop: send requests at this rate, however slow the cluster is, and "
                  "measure each from the time at which it was due.")  # fmt: skip
    @click.option("--reads", type=click.FloatRange(0, 1), default=None, metavar="SHARE",
                  help="Fraction of GETs in the `mixed` workload. [default: 0.9]")  # fmt: skip
    @click.option("--prefix", default="bench:", show_default=True,
                  help="Key prefix, which is followed by a 12-digit number.")  # fmt: skip
    @click.option("--in-order", is_flag=True, help="Use the keys in order instead of at random.")
    @click.option("--seed", type=int, default=1, show_default=True,
                  help="Random seed, for repeatable runs.")  # fmt: skip
    @functools.wraps(function)
    def run(*arguments: Any, workload: str, clients: int, pipeline: int, value_size: int,
            keys: int, duration: float | None, requests: int | None, rate: float | None,
            reads: float | None, prefix: str, in_order: bool, seed: int,
            **options: Any) -> Any:  # fmt: skip
        from raftkv.cli.benchmark.load import Load

        _check_load(workload, clients * pipeline * value_size, pipeline, rate, reads)
        limit_s = DURATION_S_DEFAULT if requests is None else DURATION_S_MAX
        load = Load(
            read_share=READ_SHARES[workload] if reads is None else reads,
            clients=clients, pipeline=pipeline, value_bytes=value_size, keys=keys,
            duration_s=limit_s if duration is None else duration, requests=requests,
            rate=rate, prefix=encode_text(prefix), in_order=in_order, seed=seed,
        )  # fmt: skip
        return function(*arguments, workload=workload, load=load, **options)

    wrapped: Any = run
    result: Function = wrapped
    return result


def _check_load(
    workload: str, in_flight_bytes: int, pipeline: int, rate: float | None, reads: float | None
) -> None:
    """Reject conflicting options."""
    if in_flight_bytes > IN_FLIGHT_BYTES_MAX:
        raise click.UsageError(
            f"--clients x --pipeline x --value-size is {in_flight_bytes:,} bytes in flight; "
            f"allowed: {IN_FLIGHT_BYTES_MAX:,}."
        )
    if reads is not None and workload != "mixed":
        raise click.UsageError("--reads requires the workload `mixed`.")
    if rate is not None and pipeline != 1:
        raise click.UsageError("--rate cannot be combined with --pipeline.")


@click.command()
@click.argument("workload", type=click.Choice(list(READ_SHARES)), default="set")
@load_options
@click.option("--fill", is_flag=True, help="First write every key once, without measuring.")
@click.option("--clean", is_flag=True, help="Delete the keys afterwards.")
@target_options
def bench(workload: str, load: Load, fill: bool, clean: bool, target: Target) -> None:
    """Measure a running cluster: SETs, GETs or a mix of both.

    Sends all requests to the leader, and follows it when it changes. Overwrites keys that
    begin with --prefix, and leaves them there unless --clean is given. The exit code is 1
    if no request succeeded.
    """
    from raftkv.cli.benchmark.load import run_load

    target.announce_writes()
    with target.open() as client:
        addresses = find_leader(client)
        if fill:
            run_load(
                filling(load),
                addresses,
                tls=target.tls(),
                login=target.login(),
                cluster_id=target.cluster_id,
            )
        result = run_load(
            load, addresses, tls=target.tls(), login=target.login(), cluster_id=target.cluster_id
        )
        if clean:
            _delete_keys(client, load)
    stats = report(workload, load, result)
    if target.json:
        terminal.echo_json(stats)
    else:
        _show(stats)
    if not stats["succeeded"]:
        raise SystemExit(terminal.EXIT_FAILED)


def find_leader(client: Client[bytes]) -> tuple[str, ...]:
    """Return the node addresses, leader first.

    Also works with a single server that has no cluster commands.

    Raises:
        RequestError: No node is reachable, or there is no leader.
    """
    # Any read is redirected to the leader, and any connection learns the members.
    client.execute("GET", "bench:")
    leader = client.leader or client.addresses[0]
    return tuple(dict.fromkeys((leader, *client.addresses)))


def filling(load: Load) -> Load:
    """Return a workload that writes each key of `load` once, to prefill the store."""
    from raftkv.cli.benchmark.load import Load

    depth = max(1, min(64, IN_FLIGHT_BYTES_MAX // (16 * max(1, load.value_bytes))))
    return Load(
        clients=16, pipeline=depth, value_bytes=load.value_bytes, keys=load.keys,
        prefix=load.prefix, duration_s=DURATION_S_MAX, requests=load.keys, in_order=True,
    )  # fmt: skip


def _delete_keys(client: Client[bytes], load: Load) -> None:
    from raftkv.cli.benchmark.load import key_names

    step = 1000
    for first in range(0, load.keys, step):
        end = min(load.keys, first + step)
        client.execute("DEL", *key_names(load.prefix, first, end))


# ------------------------------------------------------------------- report


def report(workload: str, load: Load, result: LoadResult) -> dict[str, Any]:
    """Return all measurements as a JSON-serializable dict."""
    samples = result.samples
    succeeded = samples.succeeded
    return {
        "workload": workload,
        "server": result.address,
        "loop": "closed" if load.rate is None else "open",
        "clients": load.clients,
        "pipeline": load.pipeline,
        "value_bytes": load.value_bytes,
        "keys": load.keys,
        "read_share": load.read_share,
        "rate_wanted": load.rate,
        "seconds": round(result.seconds, 4),
        "succeeded": succeeded,
        "failed": sum(samples.errors.values()),
        "misses": samples.misses,
        "rate": round(succeeded / result.seconds, 1),
        "latency_ms": samples.latency_ms(),
        "errors": dict(sorted(samples.errors.items())),
        "stalls": samples.stall_report(),
        "generator": {
            "processor_share": round(result.processor_s / result.seconds, 3),
            "late_ms": result.late.latency_ms() if load.rate is not None else None,
        },
        "timeline": samples.timeline(),
    }


def sparkline(values: list[float], width: int = _SPARKLINE_WIDTH) -> str:
    """Return a sparkline, averaging adjacent values to fit `width`."""
    if not values:
        return ""
    step = -(-len(values) // width)
    joined = [
        sum(values[first : first + step]) / len(values[first : first + step])
        for first in range(0, len(values), step)
    ]
    highest = max(joined) or 1.0
    return "".join(_SPARKS[min(7, int(value / highest * 7.99))] for value in joined)


def headline(stats: dict[str, Any]) -> str:
    """Return a one-line description of the benchmark."""
    loop = (
        f"pipeline {stats['pipeline']}" if stats["loop"] == "closed"
        else f"open loop at {stats['rate_wanted']:,.0f}/s"
    )  # fmt: skip
    share = f" ({stats['read_share']:.0%} reads)" if stats["workload"] == "mixed" else ""
    return (
        f"{stats['workload']}{share}: {count_of(stats['clients'], 'client')}, {loop}, "
        f"values of {stats['value_bytes']:,} B, {count_of(stats['keys'], 'key')}, "
        f"{stats['seconds']:.1f} s against {stats['server']}"
    )


def latency_rows(stats: dict[str, Any]) -> list[list[terminal.Cell]]:
    """Return the latency table, which has a single row."""
    latency = stats["latency_ms"]
    names = ("p50", "p95", "p99", "p99_9", "max")
    return [[
        f"{stats['rate']:,.0f}", *[f"{latency[name]:,.2f}" for name in names],
        f"{stats['failed']:,}",
    ]]  # fmt: skip


COLUMNS = ("requests/s", "p50 ms", "p95 ms", "p99 ms", "p99.9 ms", "max ms", "errors")


def error_rows(stats: dict[str, Any]) -> list[list[terminal.Cell]]:
    """Return one row for each kind of error."""
    return [
        [(kind, "red"), f"{count:,}", _MEANINGS.get(kind, "not executed: refused by the server")]
        for kind, count in stats["errors"].items()
    ]


def remarks(stats: dict[str, Any]) -> list[str]:
    """Return caveats about the measurements."""
    found = []
    if stats["stalls"]["count"]:
        stalls = stats["stalls"]
        found.append(
            f"{count_of(stalls['count'], 'stall')} over {stalls['over_ms']:.0f} ms, "
            f"the longest {stalls['longest_ms']:,.0f} ms"
        )
    if stats["misses"]:
        found.append(f"{stats['misses']:,} reads found no key; use --fill to write the keys first")
    share = stats["generator"]["processor_share"]
    if share >= BUSY_SHARE:
        found.append(f"this process used {share:.0%} of a CPU and may be the bottleneck")
    late = stats["generator"]["late_ms"]
    if late is not None and late["p99"] > 2:
        found.append(f"this process sent late: p99 {late['p99']:.1f} ms, counted as latency")
    return found


def _show(stats: dict[str, Any]) -> None:
    click.secho(headline(stats), bold=True)
    terminal.echo_table(COLUMNS, latency_rows(stats))
    timeline = stats["timeline"]
    if len(timeline["rate"]) > 2:
        for name, values in (("requests/s", timeline["rate"]), ("p99 ms", timeline["p99_ms"])):
            # The last window is incomplete.
            line = click.style(sparkline(values[:-1]), fg="cyan")
            click.echo(f"{name:>10}  {line}  to {max(values):,.0f}")
    if stats["errors"]:
        terminal.echo_table(("error", "count", "meaning"), error_rows(stats))
    for remark in remarks(stats):
        click.secho(f"* {remark}", fg="yellow")
