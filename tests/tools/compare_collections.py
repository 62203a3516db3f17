"""Checks that random commands on small collections do the same in other commits or builds.

    python -m tests.tools.compare_collections COMMIT_OR_TREE ...

Compares stores at every cluster version, and then runs a cluster with one node of each tree. The
trees must have this one's newest cluster version.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import tempfile
from itertools import cycle, islice
from pathlib import Path

import raftkv
from raftkv.kv.catalog import cluster_version
from tests.support.cluster.processes import SMALL_LOG, SMALL_SEGMENTS, RealCluster
from tests.support.cluster.wire import ReplyError, Wire
from tests.support.kv.small_collections import KEYS, digest, requests
from tests.support.releases import source_tree
from tests.support.repo import ROOT

COMMANDS = 2000


def digests(tree, directory, options):
    """Run this module's `--print` with the package of another tree."""
    directory.mkdir()
    (directory / "raftkv").symlink_to(tree / "raftkv")
    (directory / "tests").symlink_to(ROOT / "tests")
    command = [sys.executable, "-m", __spec__.name, "--print"]
    command += [f"--first={options.first}", f"--seeds={options.seeds}"]
    package, *lines = subprocess.check_output(command, cwd=directory, text=True).splitlines()
    assert Path(package).is_relative_to(tree), package
    return lines


def run_mixed_cluster(trees, directory, seed):
    """Let each node lead while another is away, and compare what all of them hold afterwards."""
    size = max(3, len(trees))
    with RealCluster(directory, size=size, overrides=[*SMALL_LOG, *SMALL_SEGMENTS]) as cluster:
        for node, tree in zip(cluster.nodes, cycle(trees)):
            node.environment = {"PYTHONPATH": str(tree)}
        cluster.start_upgraded()
        for turn, leader in enumerate(cluster.nodes):
            cluster.make_leader(leader)
            away, pending = cluster.nodes[turn - 1], requests(seed + turn, 2 * COMMANDS)
            away.kill()
            with Wire(leader.client) as wire:
                for request in islice(pending, COMMANDS + 150):
                    wire.call(*request)
                away.start()
                while some := list(islice(pending, 100)):
                    wire.pipeline([*map(tuple, some), *(("PERSIST", key) for key in KEYS)])
                    status = cluster.wait_until_converged()
                    assert len(set(map(dumps, cluster.nodes))) == 1
            installs = away.log_since_start().count("snapshot_installed")
            print(
                f"{leader.id} ({leader.build()}) led, {away.id} installed {installs} snapshot(s); "
                f"{size} nodes agree at index {status['applied_index']}"
            )


def dumps(node):
    with Wire(node.client) as wire:
        assert not isinstance(wire.call("RAFT", "READS", "stale"), ReplyError)
        return tuple(wire.call("DUMP", key) for key in KEYS)


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("others", nargs="*", metavar="COMMIT_OR_TREE")
    parser.add_argument("--seeds", type=int, default=20, help="for each version (%(default)s)")
    parser.add_argument("--first", type=int, default=0, help="first seed (%(default)s)")
    parser.add_argument("--print", action="store_true", help="only print this tree's digests")
    options = parser.parse_args()
    if options.print:
        print(Path(raftkv.__file__).resolve())
        versions = [*range(1, cluster_version.NEWEST + 1)] * options.seeds
        for seed, version in enumerate(versions, options.first):
            print(f"version {version}, seed {seed}: {digest(version, seed, COMMANDS)}")
        return
    if not options.others:
        parser.error("name a commit or a tree")
    with tempfile.TemporaryDirectory() as name:
        work = Path(name).resolve()
        trees = [source_tree(one, work / f"tree{at}") for at, one in enumerate(options.others)]
        own = digests(ROOT, work / "own", options)
        for at, tree in enumerate(trees):
            for ours, theirs in zip(own, digests(tree, work / f"run{at}", options), strict=True):
                assert ours == theirs, f"{ours}, but {tree} has {theirs}"
            print(f"{options.others[at]}: the same over {len(own) * COMMANDS:,} commands")
        (work / "cluster").mkdir()
        run_mixed_cluster([ROOT, *trees], work / "cluster", options.first)


if __name__ == "__main__":
    main()
