"""Checks that seeds give the same trace and state hashes compiled and pure.

Run it in a compiled tree. To compare Python versions, run it with `--print` on each.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from raftkv.types.build import BUILD
from tests.support.builds import pure_tree
from tests.support.sim.faults.guard import RandomGuard
from tests.support.sim.run import DURATION_MS, run_seed


def traces(seeds: range, duration_ms: float) -> Iterator[str]:
    RandomGuard.patches_compiled_code = False
    for seed in seeds:
        report = run_seed(seed, duration_ms=duration_ms)
        yield (
            f"seed {seed}: {report.steps} steps, {report.json_writes} JSON writes, "
            f"trace hash {report.trace_hash:08x}, state hash {report.state_hash.hex()}"
        )


def count_differences(compiled: Iterator[str], pure: Iterator[str]) -> int:
    assert next(pure, "") == "pure", "the other process does not run the pure source"
    count = 0
    for ours, theirs in zip(compiled, pure, strict=True):
        count += ours != theirs
        print(ours if ours == theirs else f"DIFFERENT: compiled {ours}; pure {theirs}", flush=True)
    return count


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=200, help="how many (%(default)s)")
    parser.add_argument("--first", type=int, default=0, help="first seed (%(default)s)")
    parser.add_argument("--duration-ms", type=float, default=DURATION_MS)
    parser.add_argument("--print", action="store_true", help="only print this build's hashes")
    options = parser.parse_args()
    own = traces(range(options.first, options.first + options.seeds), options.duration_ms)
    if options.print:
        print(BUILD, flush=True)
        for line in own:
            print(line, flush=True)
        return 0
    command = [sys.executable, "-m", __spec__.name, "--print", *sys.argv[1:]]
    with tempfile.TemporaryDirectory() as directory:
        tree = pure_tree(Path(directory))
        with subprocess.Popen(command, cwd=tree, stdout=subprocess.PIPE, text=True) as pure:
            try:
                different = count_differences(own, map(str.strip, pure.stdout))
            finally:
                pure.kill()
    print(f"{options.seeds} seeds, {different} differ between the builds")
    return 1 if different else 0


if __name__ == "__main__":
    sys.exit(main())
