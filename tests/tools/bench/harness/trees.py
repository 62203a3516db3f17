"""Chooses the source trees that a benchmark compares. All run on the benchmark's interpreter."""

from __future__ import annotations

import argparse
import subprocess
import sys
from pathlib import Path

from tests.support.cluster.processes import node_environment
from tests.support.releases import source_tree
from tests.support.repo import ROOT

PURE = "pure"
COMPILED = "compiled"
_PRINT_BUILD = "from raftkv.types import build; print(build.BUILD, build.__file__)"


def add_tree_options(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument
    add("--compiled", type=Path, metavar="DIR", help="a directory with a compiled raftkv package")
    add("--against", nargs="+", default=[], help="commits, or directories with a raftkv package")
    add("--without-pure", action="store_true", help="start no nodes of this checkout")


def require_build(source: Path, build: str) -> None:
    """Exit unless a node would import that build from `source`."""
    done = subprocess.run(
        [sys.executable, "-P", "-c", _PRINT_BUILD],
        env=node_environment() | {"PYTHONPATH": str(source)},
        capture_output=True, text=True, timeout=60, check=False,
    )  # fmt: skip
    if not done.stdout.startswith(f"{build} {source}/raftkv/"):
        found = (done.stdout or done.stderr).strip()
        raise SystemExit(f"{source} has no {build} build for {sys.executable}; found: {found}")


def chosen_trees(options: argparse.Namespace, directory: Path) -> dict[str, Path]:
    """Return this checkout and the other trees by name; commits are written to `directory`."""
    if options.without_pure and not options.compiled:
        raise SystemExit("--without-pure needs --compiled")
    trees = {} if options.without_pure else {PURE: ROOT}
    if options.compiled:
        trees[COMPILED] = options.compiled.resolve()
    for build, source in trees.items():
        require_build(source, build)
    for number, name in enumerate(options.against):
        source = source_tree(name, directory / f"source{number}")
        trees[f"other {name}" if name in (PURE, COMPILED) else name] = source
    return trees
