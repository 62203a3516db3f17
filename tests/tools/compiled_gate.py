"""Tests the installed package, which must be a compiled build.

Tests and their nodes import the package that lies beside `tests`, so this runs them in a copy of
the repository with the installed package in place of the source. Comparisons with Redis are skipped
without redis-server, and checks that run scripts without lupa.
"""

from __future__ import annotations

import argparse
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from importlib.util import find_spec
from pathlib import Path

import raftkv
from raftkv.types.build import IS_COMPILED

# Only now: the source would have hidden the installed package.
sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.support.repo import ROOT

_PYTEST = "pytest -q -rfE --compiled -n 2"
# Arguments of `python -m`.
CHECKS = {
    "golden files, fuzz targets, the protocol and metrics": f"""{_PYTEST}
        tests/fuzz/test_targets.py tests/house/test_old_replies.py tests/unit/observe
        tests/unit/resp tests/unit/backup/test_golden.py tests/unit/storage/test_golden.py""",
    "golden logs, the scanner and the stall timer": f"""{_PYTEST} -m 'not long'
        tests/unit/kv/test_old_logs.py tests/unit/resp/test_scanner.py
        tests/unit/supervision/test_stall_timer.py""",
    "the resuming gateway": f"""{_PYTEST} -m 'not long'
        tests/unit/gateway tests/integration/gateway/test_resumed_connections.py
        tests/integration/gateway/test_trunks.py""",
    "a cluster of both builds": "tests.support.cluster.mixed_builds",
}
CHECKS_WITH_SCRIPTS = {
    "the store, the server, and comparisons with Redis": f"""{_PYTEST}
        tests/differential tests/unit/kv tests/unit/server tests/unit/supervision""",
    "the short sweep and the guard": f"""{_PYTEST} -m slow
        tests/differential/sweep/test_sweep.py::test_a_sample_of_every_command_matches_redis
        tests/unit/kv/test_guard.py
        tests/unit/kv/lua/test_environment.py tests/integration/faults/test_script_memory.py
        tests/integration/faults/test_busy.py::test_long_commands_keep_the_term_and_the_links""",
    "trace hashes": "tests.tools.sim.compare_builds --seeds 4 --duration-ms 20000",
}


def write_tree(tree: Path) -> None:
    shutil.copytree(Path(raftkv.__file__).parent, tree / "raftkv")
    for name in ("cluster-configs", "docs", "tests"):
        shutil.copytree(ROOT / name, tree / name, ignore=shutil.ignore_patterns("__pycache__"))
    for name in ("pyproject.toml", "README.md"):
        shutil.copy(ROOT / name, tree)


def passes(name: str, arguments: str, tree: Path) -> bool:
    started_s = time.monotonic()
    command = [sys.executable, "-m", *shlex.split(arguments)]
    code = subprocess.call(command, cwd=tree, env=os.environ | {"PYTHONPATH": str(tree)})
    print(f"{'FAILED' if code else 'ok'}: {name}, {time.monotonic() - started_s:.0f} s", flush=True)
    return code == 0


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tree", type=Path, metavar="DIR", help="only write that copy to DIR")
    options = parser.parse_args()
    if not IS_COMPILED:
        sys.exit(f"FAILED: {Path(raftkv.__file__).parent} is not a compiled build")
    if options.tree:
        write_tree(options.tree)
        return 0
    checks = dict(CHECKS)
    if find_spec("lupa"):
        checks |= CHECKS_WITH_SCRIPTS
    else:
        print(f"left out, because lupa is missing: {'; '.join(CHECKS_WITH_SCRIPTS)}", flush=True)
    with tempfile.TemporaryDirectory() as directory:
        tree = Path(directory).resolve()
        write_tree(tree)
        passed = sum(passes(name, arguments, tree) for name, arguments in checks.items())
    print(f"the compiled build passed {passed} of {len(checks)} checks")
    return 0 if passed == len(checks) else 1


if __name__ == "__main__":
    sys.exit(main())
