"""Play an operator's year in minutes: a pinned cluster, its log archive, and random accidents.

After each step, the cluster has exactly the model's state, the archive becomes complete without
help, and a sample of the revisions that `backup verify` lists restores to the model's state.
"""

from __future__ import annotations

import contextlib
import json
import os
import random
import shutil
import sys
from collections.abc import Sequence
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from raftkv import Client
from raftkv.backup.nodes import Nodes
from raftkv.errors import RaftKvError
from raftkv.storage.disk import RealDisk
from raftkv.storage.identity import read_identity
from tests.support.backups import flip_bit
from tests.support.chaos.script import Script
from tests.support.chaos.vault import Model, Vault, raftkv
from tests.support.cluster.processes import WAIT_S, ClusterNode, RealCluster
from tests.support.cluster.wire import Wire

NUMBERS = range(1, 6)
BACKUP_RULES = ("on", "%R~*", "+raft|backup", "+acl|list", "+raft|members")


class Year:
    """The cluster, its backup machine and the model of its present history."""

    def __init__(self, cluster: RealCluster, dice: random.Random) -> None:
        self.cluster, self.dice = cluster, dice
        self.vault = Vault(cluster.directory, random.Random(dice.random()))
        self.cluster_id = ""
        addresses = [f"127.0.0.1:{cluster.base_port + number - 1}" for number in NUMBERS]
        self.vault.profile.write_text(
            f'nodes = {json.dumps(addresses)}\nuser = "backup"\n'
            f'password_file = "{self.vault.password}"\n'
        )

    @property
    def model(self) -> Model:
        return self.vault.models[self.vault.archive][-1]

    def client(self, deadline_s=WAIT_S):
        return Client(self.cluster.addresses, cluster_id=self.cluster_id, deadline_s=deadline_s)

    def command(self, *words):
        return raftkv(*words, "--nodes", ",".join(self.cluster.addresses), "--deadline", WAIT_S)

    def begin_cluster(self, state) -> None:
        """Start, pin and archive a new cluster, and grow it to three nodes."""
        cluster = self.cluster
        cluster.start_upgraded()
        if self.cluster_id:
            with self.client(deadline_s=0.2) as old, contextlib.suppress(RaftKvError):
                old.set("stray", 1)
                raise AssertionError("a client that is pinned to the old cluster wrote to the new")
        self.cluster_id = cluster.wait_for_leader().call("HELLO", "CLUSTERID").decode()
        for node in cluster.nodes:
            self.write_config(node)
        self.command("pin", "--replace", self.vault.profile, *(one.config for one in cluster.nodes))
        self.vault.new_archive(Model(cluster.wait_until_converged()["revision"], state, []))
        self.change_password()
        self.vault.keep_running()
        while len(cluster.nodes) < 3:
            self.add_member()

    def write_config(self, node) -> None:
        with self.client() as client:
            node.config.write_text(client.member_config(node.id))

    def write(self, *writes) -> None:
        count = self.dice.randint(1, 40)
        drawn = [
            (b"k%d" % self.dice.randrange(50), self.dice.randint(1, 999)) for _ in range(count)
        ]
        with self.client() as client:
            pipeline = client.pipeline()
            for key, amount in writes or drawn:
                pipeline.command("INCRBY", key, amount)
            pipeline.execute()
        self.model.writes.extend(writes or drawn)

    def kill_all(self) -> None:
        self.cluster.wait_until_converged()
        for node in self.cluster.nodes:
            node.kill()

    def fork(self, writes) -> None:
        """Start the nodes again, which have left the archived history."""
        self.vault.models[self.vault.archive].append(self.model._replace(writes=writes))
        self.cluster.start()

    def wait_for_archive(self) -> None:
        def is_complete():
            self.vault.keep_running()
            return self.vault.is_complete()

        self.cluster.wait_until(is_complete, "the archive is complete")

    def check(self) -> None:
        self.write()
        assert self.cluster.wait_until_converged()["revision"] == self.model.revision
        expected = self.model.state(self.model.revision)
        with self.client() as client:
            assert client.execute("DBSIZE") == len(expected)
            assert list(map(int, client.execute("MGET", *expected))) == list(expected.values())
        self.wait_for_archive()
        self.vault.check()

    # ------------------------------------------------------------ steps

    def fail_over(self) -> None:
        leader = self.cluster.wait_for_leader()
        self.dice.choice((leader.kill, leader.pause))()
        self.write()
        self.wait_for_archive()
        self.cluster.heal()

    def lose_disk(self) -> None:
        """The first node, whose file may list only itself, boots first with an empty disk."""
        self.kill_all()
        node = self.cluster.nodes[0]
        node.wipe()
        node.start()
        with contextlib.suppress(OSError), Wire(node.client, timeout_s=1.0) as wire:
            assert wire.call("SET", "stray", 1) != b"OK", f"{node.id} founded a cluster"
        # A write that still waits there would reach the real cluster.
        node.kill()
        self.cluster.start()

    def add_member(self) -> None:
        cluster = self.cluster
        number = next(n for n in NUMBERS if all(one.id != f"n{n}" for one in cluster.nodes))
        node = ClusterNode(cluster, number, cluster.directory / f"node{number}.toml")
        node.wipe()
        node.config.unlink(missing_ok=True)
        self.command(
            "member", "add", node.id, node.client, node.peer, "--write-config", node.config
        )
        node.start()
        self.command("member", "promote", node.id)
        cluster.nodes.append(node)
        if len(cluster.nodes) > 3:
            old = self.dice.choice(cluster.nodes[1:3])
            self.command("member", "remove", old.id)
            old.kill()
            cluster.nodes.remove(old)

    def skip_entry(self) -> None:
        # An entry cannot be skipped once it is in a snapshot, so `follow` must take no base.
        self.vault.follow_once()
        first = self.cluster.wait_until_converged()["applied_index"] + 1
        self.write((b"skipped", 5000))
        with contextlib.closing(Nodes(self.cluster.addresses)) as nodes:
            entries = nodes.read_log(first).block(first).entries
        self.write()
        self.vault.follow_once()
        self.kill_all()
        for _, index, term in (one for one in entries if b"skipped" in one[0]):
            for node in self.cluster.nodes:
                raftkv("wal", "skip", node.data_dir, "--index", index, "--term", term, "--yes")
        self.fork([one for one in self.model.writes if one[0] != b"skipped"])

    def return_to_copies(self) -> None:
        data, copy = (self.cluster.directory / name for name in ("data", "copy"))
        self.kill_all()
        shutil.copytree(data, copy)
        writes = list(self.model.writes)
        self.cluster.start()
        self.check()
        self.kill_all()
        shutil.rmtree(data)
        copy.rename(data)
        self.fork(writes)

    def recover(self) -> None:
        self.kill_all()
        self.vault.kill()
        survivor = self.dice.choice(self.cluster.nodes)
        self.cluster.nodes[:] = [survivor]
        token = json.loads(raftkv("recover", survivor.data_dir, "--json"))["plan"]["token"]
        raftkv("recover", survivor.data_dir, "--token", token)
        assert survivor.run_to_exit()[0] != 0, "a node started with the pin of another cluster"
        new_id = read_identity(RealDisk(str(survivor.data_dir))).cluster_id
        raftkv("pin", survivor.config, "--replace", "--cluster-id", new_id)
        self.begin_cluster(self.model.state(self.model.revision))

    def restore(self) -> None:
        vault = self.vault
        for node in self.cluster.nodes:
            self.write_config(node)
        self.kill_all()
        vault.kill()
        dice = random.Random(self.dice.random())
        history, first, last = dice.choice(vault.ranges(vault.archive))
        revision, token = dice.randint(first, last), ()
        for node in self.cluster.nodes:
            node.wipe()
            words = ("--at", revision, "--history", history, "--config", node.config, *token)
            words += ("--allow-unencrypted",)
            output = raftkv("restore", vault.archive, *vault.key_option, *words, "--json")
            token = ("--token", json.loads(output)["token"])
        self.begin_cluster(vault.models[vault.archive][history - 1].state(revision))

    def change_password(self) -> None:
        password = f"{self.dice.getrandbits(64):x}"
        with self.client() as client:
            client.execute("ACL", "SETUSER", "backup", "reset", f">{password}", *BACKUP_RULES)
        self.vault.password.write_text(password)

    def shorten_archive(self) -> None:
        self.vault.follow_once("--keep", "1s")

    def damage_file(self) -> None:
        """Harm a file, mostly a recent one, while `follow` runs or between two of its runs."""
        vault, dice = self.vault, random.Random(self.dice.random())
        if is_stopped := dice.random() < 0.5:
            vault.kill()
        with vault.paused():
            for kind in dice.sample(
                ("backup-*.raftkv", "log-*.raftkv", "*.manifest"), dice.randint(1, 2)
            ):
                paths = sorted(vault.archive.rglob(kind), key=os.path.getmtime)
                for path in dice.choice((paths[-1:], paths[-2:], paths[:1])):
                    position = int(dice.random() * path.stat().st_size)
                    if not position or dice.random() < 0.4:
                        path.unlink()
                    else:
                        dice.choice((flip_bit, os.truncate))(path, position)
        vault.check()
        if is_stopped:
            vault.follow_once()


STEPS = (
    Year.fail_over, Year.lose_disk, Year.add_member, Year.skip_entry, Year.return_to_copies,
    Year.recover, Year.restore, Year.change_password, Year.shorten_archive, *[Year.damage_file] * 3,
)  # fmt: skip


def run(script: Script) -> str:
    with RealCluster(script.directory, size=1) as cluster, contextlib.chdir(cluster.directory):
        year, deck = Year(cluster, script.random), []
        try:
            year.begin_cluster({})
            year.check()
            for number in range(script.arguments.steps):
                deck = deck or script.random.sample(STEPS, len(STEPS))
                step = deck.pop()
                script.say(f"{number + 1}: {step.__name__}")
                step(year)
                year.check()
        finally:
            year.vault.kill()
        events = ", ".join(f"{count} {name}" for name, count in sorted(year.vault.events().items()))
    return (
        f"{script.arguments.steps} steps, {len(year.vault.models)} clusters, "
        f"{year.vault.restores} revisions restored; events of follow: {events}"
    )


def main(arguments: Sequence[str] | None = None) -> int:
    script = Script(
        __doc__,
        default_duration_s=0.0,
        no_production="it founds and restores clusters with files of its own",
    )
    script.add_number("--steps", 200, "number of accidents")
    return script.main(run, arguments)


if __name__ == "__main__":
    sys.exit(main())
