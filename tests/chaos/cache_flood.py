#!/usr/bin/env python3
"""Checks that a flood of cache writes harms neither jobs, locks nor sessions.

    python tests/chaos/cache_flood.py --seed 1 [--rules none|no-keep]

Django writes ten times `maxmemory` to its cache, beside Celery and RQ, and the leader is killed.
Settings, rules and workers are the manual's; they log in as `app` through the resuming gateway.
Locks and sessions are in other databases, and under keep rules inside the cache. Every job must
run, only cached pages may be gone, no call may fail, and resident memory must level off. It does so
only once evicted values have filled the history, so write at least 300 MiB.

Two controls should fail: `--rules none` with OOM, and `--rules no-keep` with lost locks.

Needs Django, django-redis, Celery and RQ in PYTHON_OF_APPS.

Exit code 0: all promises held. 1: one was broken; data and logs are kept.
"""

from __future__ import annotations

import os
import shutil
import statistics
import subprocess
import sys
import time
from collections import defaultdict
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.support.chaos.application import Application
from tests.support.chaos.script import Script
from tests.support.cluster.one_url import PAGE, code_block, with_contrib
from tests.support.cluster.processes import RealCluster, run_raftkv
from tests.support.repo import ROOT

_PYTHON = Path(os.environ.get("PYTHON_OF_APPS", sys.executable))
_SITE = ROOT / "tests" / "support" / "chaos" / "jobs" / "django_site.py"
_MIB = 1 << 20
_WRITERS = 2
_STAGES = 10
# Snapshots make memory swing. So the median of the last stages may exceed the earlier maximum, by
# as much as one stage writes: half of what keeping all evicted values would add.
_LAST_STAGES = 3


def lines(script: Script, file: str) -> list[str]:
    """Return the events of one kind that the site has noted."""
    path = script.directory / file
    return path.read_text().splitlines() if path.exists() else []


def operate(script: Script, command: str) -> None:
    """Run a `raftkv` command line as the operator."""
    words = [*command.split()[1:], "--profile", "new-cluster/profile.toml"]
    result = run_raftkv(*words, directory=script.directory)
    assert result.returncode == 0, f"{command}: {result.stdout}{result.stderr}"
    for line in result.stdout.splitlines():
        script.say(line)


def install(script: Script, cluster: RealCluster, application: Application) -> None:
    """Add the manual's rules, and write its modules."""
    keep = code_block("raftkv cache add --db 1 --prefix", PAGE.with_name("cache.md"))
    cache = code_block("raftkv cache add").strip() + " --yes"
    rules = {"all": keep + cache, "no-keep": cache, "none": ""}[script.arguments.rules]
    for command in rules.splitlines():
        operate(script, command)
    for file in ("settings.py", "tasks.py", "jobs.py"):
        (script.directory / file).write_text(with_contrib(code_block(f"# {file}")))
    for module in (_SITE, _SITE.with_name("rq_jobs.py")):
        shutil.copy(module, script.directory)
    application.environment |= {
        "REDIS_URL": f"{cluster.urls[0]}&ssl_cert_reqs=required",
        "PATH": f"{_PYTHON.parent}:{os.environ['PATH']}",
        "PYTHONPATH": str(ROOT),
    }


def watch_flood(
    script: Script, cluster: RealCluster, writers: list[subprocess.Popen[bytes]], total: int
) -> list[float]:
    """Kill the leader once the cache is full; return the largest node's memory in each stage."""
    samples: dict[int, list[int]] = defaultdict(list)
    kill_at = total * script.random.uniform(0.2, 0.3)
    killed = None
    written, progress_s = 0, time.monotonic()
    while any(one.poll() is None for one in writers):
        if (now := sum(map(int, lines(script, "cached")))) > written:
            written, progress_s = now, time.monotonic()
        assert time.monotonic() - progress_s < script.arguments.patience, "the writers are stuck"
        stage = min(_STAGES * written // total, _STAGES - 1)
        samples[stage].append(max(node.memory_bytes() for node in cluster.running))
        if killed is None and written > kill_at:
            killed = cluster.wait_for_leader()
            killed.kill()
            script.say(f"killed the leader {killed.id} after {written // _MIB} MiB")
            cluster.wait_for_leader(other_than=killed)
            killed.spawn()
        time.sleep(0.05)
    assert killed, "the writers ended early"
    assert not any(one.returncode for one in writers), "a writer failed"
    killed.wait_until_serving()
    return [statistics.median(one) for one in samples.values()]


def run(script: Script) -> str:
    options = script.arguments
    total = options.times * options.maxmemory_mb * _MIB
    with script.cluster(f"limits.maxmemory={options.maxmemory_mb}mb") as cluster:
        cluster.start_upgraded()
        with Application(cluster, options.patience) as application:
            install(script, cluster, application)
            celery = code_block("celery --app").strip() + f" --include {_SITE.stem}"
            commands = (celery, with_contrib(code_block("RQ_REDIS_URL")))
            workers = [application.start("sh", "-c", command) for command in commands]
            site = application.start(_PYTHON, _SITE.name, "serve")
            first = application.wait_for(
                lambda: len({"celery:0", "rq:0"} & {*application.runs()}), 2
            )
            assert first == 2, "the workers did not start"
            count = total // options.value_bytes // _WRITERS + 1
            writers = [
                application.start(_PYTHON, _SITE.name, "flood", name, count, options.value_bytes)
                for name in range(_WRITERS)
            ]
            memory = watch_flood(script, cluster, writers, total)
            script.say(f"resident MiB by tenth: {' '.join(f'{one / _MIB:.0f}' for one in memory)}")
            (script.directory / "stop").touch()
            application.wait_for(lambda: len(lines(script, "stopped")), 1)
            jobs = set(lines(script, "queued"))
            ran = application.wait_for(lambda: len(jobs & {*application.runs()}), len(jobs))
            exited = sum(one.poll() is not None for one in workers)
            (script.directory / ("stuck" if exited or ran < len(jobs) else "finished")).touch()
            assert site.wait(options.patience) == 0, "the site failed"
        cluster.wait_until_converged()
        operate(script, "raftkv cache list")
        warnings = sum(node.log_text().count("maxmemory_") for node in cluster.nodes)
    errors, gone = lines(script, "errors"), lines(script, "gone")
    for example in (*errors[:1], *gone[:2]):
        script.say(f"failed or gone: {example}")
    growth = statistics.median(memory[-_LAST_STAGES:]) - max(memory[:-_LAST_STAGES])
    refused, stored = sum("maxmemory" in one for one in errors), len(gone + lines(script, "kept"))
    figures = (
        f"{total // _MIB} MiB sent to the cache, {ran} of {len(jobs)} jobs ran, "
        f"{exited} workers exited, {len(gone)} of {stored} jobs, locks and sessions gone, "
        f"{len(errors)} calls failed ({refused} with OOM), {warnings} log lines about maxmemory, "
        f"memory {growth / _MIB:+.0f} MiB at the end"
    )
    grows = growth > total / _STAGES
    assert not any((len(jobs) - ran, exited, gone, errors, warnings, grows)), figures
    return figures


def main(arguments: list[str] | None = None) -> int:
    script = Script(__doc__, default_duration_s=0.0)
    script.parser.set_defaults(via="resume")
    script.parser.add_argument("--rules", choices=("all", "no-keep", "none"), default="all")
    script.add_number("--maxmemory-mb", 32, "maxmemory in MiB")
    script.add_number("--times", 10, "write this many times maxmemory")
    script.add_number("--value-bytes", 16_000, "size of a cached page")
    script.add_number("--patience", 90.0, "give up after this time without progress", "SECONDS")
    return script.main(run, arguments)


if __name__ == "__main__":
    sys.exit(main())
