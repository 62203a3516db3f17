"""Runs the checks that every change must pass.

    python tests/check.py            format, lint, imports, types, the site and the default tests
    python tests/check.py --static   the same without tests
    python tests/check.py --full     the same with the slow and long tests too
    python tests/check.py --fix      apply ruff's fixes and formatting; no checks

Only `--fix` changes sources. All checks run even if one fails; the exit code is 1 if any failed.
The tools' settings are in pyproject.toml. This script uses only the standard library.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
PYTHON = sys.executable

STATIC_CHECKS = {
    "format": [PYTHON, "-m", "ruff", "format", "--check", "."],
    "lint": [PYTHON, "-m", "ruff", "check", "."],
    "imports": [
        PYTHON,
        "-c",
        "from importlinter.cli import lint_imports_command as main; main()",
        "--no-cache",
    ],
    "types": [PYTHON, "-m", "mypy"],
    "site": [PYTHON, "-m", "mkdocs", "build", "--config-file", "docs/site/mkdocs.yml"],
}
QUICK_TESTS = {"tests": [PYTHON, "-m", "pytest", "-q"]}
# More workers would starve the tests that load real clusters.
ALL_TESTS = {"tests": [PYTHON, "-m", "pytest", "-q", "-n", "2", "-m", ""]}
REPAIRS = {
    "lint": [PYTHON, "-m", "ruff", "check", "--fix", "."],
    "format": [PYTHON, "-m", "ruff", "format", "."],
}


def run(steps: dict[str, list[str]]) -> list[str]:
    """Run every step from the root of the tree and return the names of those that failed."""
    failed = []
    for name, command in steps.items():
        print(f"== {name}", flush=True)
        started = time.monotonic()
        result = subprocess.run(command, cwd=ROOT, stdin=subprocess.DEVNULL, check=False)
        seconds = time.monotonic() - started
        verdict = "ok" if result.returncode == 0 else f"FAILED ({result.returncode})"
        print(f"== {name}: {verdict}, {seconds:.1f} s\n", flush=True)
        if result.returncode != 0:
            failed.append(name)
    return failed


def main() -> int:
    parser = argparse.ArgumentParser(description="Run the checks. Only --fix changes files.")
    choice = parser.add_mutually_exclusive_group()
    choice.add_argument("--fix", action="store_true", help="apply ruff's fixes and formatting")
    choice.add_argument("--static", action="store_true", help="no tests")
    choice.add_argument("--full", action="store_true", help="the slow and long tests too")
    arguments = parser.parse_args()
    if arguments.fix:
        steps = REPAIRS
    elif arguments.static:
        steps = STATIC_CHECKS
    elif arguments.full:
        steps = STATIC_CHECKS | ALL_TESTS
    else:
        steps = STATIC_CHECKS | QUICK_TESTS
    # The theme announces its end of life at each build; docs/contributing.md has the date.
    os.environ["NO_MKDOCS_2_WARNING"] = "1"
    failed = run(steps)
    print(f"failed: {', '.join(failed)}" if failed else "all checks passed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
