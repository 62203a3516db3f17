"""Tests the installed package, which must be a compiled build.

Tests and their nodes import the package that lies beside `tests`, so this runs them in a copy of
the repository with the installed package in place of the source. Comparisons with Redis are skipped
without redis-server, and the tests of scripts without lupa.
"""

from __future__ import annotations

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import raftkv
from raftkv.types.build import IS_COMPILED

ROOT = Path(__file__).resolve().parents[2]

_PYTEST = "pytest -q -rfE --compiled"
# Arguments of `python -m`.
CHECKS = {
    "golden files, comparisons with Redis, fuzz targets and unit tests": f"""{_PYTEST} -n 2
        tests/differential tests/fuzz/test_targets.py tests/house/test_old_replies.py
        tests/unit/kv tests/unit/resp tests/unit/backup/test_golden.py
        tests/unit/storage/test_golden.py tests/unit/observe""",
    "the slow golden logs, the guard and the short sweep": f"""{_PYTEST} -n 2 -m slow
        tests/unit/kv/test_old_logs.py tests/unit/kv/test_guard.py tests/unit/resp
        tests/unit/kv/lua/test_environment.py tests/unit/replica/test_stall_timer.py
        tests/integration/faults/test_script_memory.py
        tests/sweep/test_sweep.py::test_a_sample_of_every_command""",
    "trace hashes": "tests.tools.sim.compare_builds --seeds 4 --duration-ms 20000",
    "a cluster of both builds": "tests.support.cluster.mixed_builds",
}


def write_tree(tree: Path) -> None:
    shutil.copytree(Path(raftkv.__file__).parent, tree / "raftkv")
    for name in ("cluster-configs", "docs", "tests"):
        shutil.copytree(ROOT / name, tree / name, ignore=shutil.ignore_patterns("__pycache__"))
    for name in ("pyproject.toml", "README.md"):
        shutil.copy(ROOT / name, tree)


def passes(name: str, tree: Path) -> bool:
    started_s = time.monotonic()
    command = [sys.executable, "-m", *CHECKS[name].split()]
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
    with tempfile.TemporaryDirectory() as directory:
        tree = Path(directory).resolve()
        write_tree(tree)
        passed = sum(passes(name, tree) for name in CHECKS)
    print(f"the compiled build passed {passed} of {len(CHECKS)} checks")
    return 0 if passed == len(CHECKS) else 1


if __name__ == "__main__":
    sys.exit(main())
