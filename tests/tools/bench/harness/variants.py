"""Clusters that differ from the plain one in one option, whose cost `costs` then shows."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from raftkv.storage.encryption_keys import add_data_key
from tests.support.cluster.gateways import mode_options
from tests.support.cluster.processes import PATIENT, RealCluster
from tests.support.cluster.tls import address_of, client_context, encrypt, make_certificates
from tests.support.cluster.wire import call
from tests.tools.bench.harness.contenders import RaftKv
from tests.tools.bench.harness.cost_workloads import (
    Command,
    Connect,
    Exchange,
    Work,
    checked,
)

# A busy machine must not cause elections; the heartbeat keeps its default.
SETTINGS = (*PATIENT, "writes.on_follower=proxy")
LEASE = "lease"
LEASE_SETTINGS = (*SETTINGS, "reads.level=lease")


class Variant(RaftKv):
    def __init__(self, name: str, *overrides: str, nodes: int = 3) -> None:
        super().__init__(nodes, (*SETTINGS, *overrides))
        self.name = name


class Tls(Variant):
    """Clients use the leader's TLS port."""

    def prepare(self, cluster: RealCluster) -> None:
        encrypt(cluster, make_certificates(cluster.directory / "tls"))

    def adapt(self, work: Work) -> Work | None:
        # redis-benchmark would count the handshakes, and hangs if one times out.
        if not isinstance(work, Exchange | Connect):
            return None
        return replace(work, tls=client_context(self.cluster.directory / "tls"))

    def address_for(self, work: Work) -> str:
        return address_of(self.cluster.wait_for_leader())


class Acl(Variant):
    """Clients log in as a user with rules for commands and keys."""

    PASSWORD = "a-long-password"
    # redis-benchmark begins with CONFIG GET.
    RULES = (
        "~key:* ~counter:* ~cache:* ~hits:* ~blob:* ~hash ~list ~ranks ~stream %R~page "
        "+@read +@write +@scripting -@dangerous +config|get &news +publish"
    )

    def start(self, directory: Path) -> None:
        super().start(directory)
        request = ("ACL", "SETUSER", "app", "on", f">{self.PASSWORD}", *self.RULES.split())
        self.cluster.wait_until(lambda: call(self.address, *request) == b"OK", "the user exists")
        self.cluster.wait_until_converged()
        # A node's first check of a password is slow.
        checked([node.call("AUTH", "app", self.PASSWORD) for node in self.cluster.nodes])

    def adapt(self, work: Work) -> Work | None:
        login = ("--user", "app", "-a", self.PASSWORD)
        return replace(work, options=login) if isinstance(work, Command) else None


class Encryption(Variant):
    """The nodes encrypt their files."""

    def prepare(self, cluster: RealCluster) -> None:
        keys = cluster.directory / "data.keys"
        add_data_key(str(keys))
        cluster.overrides += (f"security.data_key_file={keys}",)


class Gateway(Variant):
    """Clients connect through a plain gateway, whose processor time counts too."""

    def start(self, directory: Path) -> None:
        super().start(directory)
        self._spawn_gateway(self, directory, *mode_options(self.source, resume=False))

    def adapt(self, work: Work) -> Work | None:
        return None if work.via_follower else work

    def address_for(self, work: Work) -> str:
        return self.gateways[0]


class Scripts(Variant):
    """Clients wrap each command in a script."""

    SCRIPT = "return redis.call(ARGV[1], KEYS[1], unpack(ARGV, 2))"

    def adapt(self, work: Work) -> Work | None:
        if not isinstance(work, Command) or work.words[0] == "EVALSHA":
            return None
        name, key, *arguments = work.words
        return replace(work, words=("EVAL", self.SCRIPT, 1, key, name, *arguments))


def all_variants() -> list[Variant]:
    return [
        Tls("tls", "tls.peers=required"),
        Tls("client-tls"),
        Acl("acl"),
        Encryption("encryption"),
        Gateway("gateway"),
        Scripts("scripts"),
        Variant("no-durable-pubsub", "notifications.durable_pubsub=false"),
        Variant(LEASE, *LEASE_SETTINGS),
        Variant("five-nodes", nodes=5),
    ]
