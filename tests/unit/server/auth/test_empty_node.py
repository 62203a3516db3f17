"""A node that began with an empty directory serves only status until it knows the current users."""

from __future__ import annotations

from dataclasses import replace

import pytest

from raftkv.config.schema import SecurityConfig
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.key_specs import name_of
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.server.auth.accounts import Accounts
from raftkv.server.auth.initial_password import InitialPassword
from raftkv.server.auth.provisional import ALLOWED, UNCONFIRMED
from raftkv.server.clients.settings import ConnectionSettings
from tests.support.cluster.wire import encode
from tests.support.server.command_table import TABLE, request_for
from tests.support.server.fake_replica import SharedStore
from tests.support.server.harness import Node
from tests.support.sim.cluster import SimCluster, SimCompletion
from tests.support.sim.faults.scenarios import around

pytestmark = pytest.mark.usefixtures("cheap_passwords")

CLOSE = (int(Opcode.ACL_SETUSER), b"default", b"off")


@pytest.fixture
def node():
    shared = SharedStore()
    shared.is_new = True
    return Node(shared=shared, leader="n2")


def replies_after(client, wait_ms):
    client.node.service.turn_ended()
    client.node.wait(wait_ms)
    client.node.service.turn_ended()
    return client.replies()


def test_every_command_but_status_is_refused(node):
    assert node.client().ask("PING") == b"PONG"
    for spec in TABLE.all():
        for words in [] if spec.subcommands else [*request_for(spec)][:1]:
            if name_of(words) not in ALLOWED:
                client = node.client()
                client.send(encode(*words))
                replies = replies_after(client, node.config.timing.leader_wait_ms)
                assert replies == [UNCONFIRMED.message], words


@pytest.mark.parametrize(
    ("later", "reply"), [([], b"OK"), ([CLOSE], "NOAUTH Authentication required.")]
)
def test_a_request_waits_for_the_current_users(node, later, reply):
    client = node.client()
    client.send("CONFIG SET slowlog-max-len 1")
    assert replies_after(client, 50) == []
    node.shared.apply(later)
    node.shared.is_new = False
    assert replies_after(client, 50) == [reply]


@pytest.mark.parametrize(("later", "code"), [([], "DENIED"), ([CLOSE], "NOAUTH")])
def test_another_machine_is_refused_only_once_the_log_has_shown_no_password(later, code):
    shared = SharedStore()
    shared.is_new = True
    client = Node(shared=shared, leader="n2", security=SecurityConfig()).client("10.0.0.9")
    client.send("CONFIG SET slowlog-max-len 1")
    assert replies_after(client, 50) == []
    shared.apply(later)
    shared.is_new = False
    assert [reply.split()[0] for reply in replies_after(client, 50)] == [code]
    assert client.transport.closed is (code == "DENIED")


def test_a_user_of_the_early_log_gets_only_status(node):
    node.shared.apply([(int(Opcode.ACL_SETUSER), b"ann", b"on", b"nopass", b"+@all")])
    client, wait_ms = node.client(), node.config.timing.leader_wait_ms
    client.send("AUTH ann any")
    assert replies_after(client, wait_ms) == [b"OK"]
    client.send("CONFIG RESETSTAT")
    assert replies_after(client, wait_ms) == [UNCONFIRMED.message]


@pytest.mark.parametrize("restarts", [False, True])
def test_anonymous_reads_are_refused_throughout_log_replay(restarts):
    cluster = SimCluster(3)
    cluster.start()
    cluster.run_until(lambda: cluster.leader() is not None)
    leader = cluster.leader()
    cluster.run_until(lambda: leader.replica.store.cluster_version == cluster_version.NEWEST)
    for command in [*[(int(Opcode.SET), b"key", b"value")] * 20, CLOSE]:
        leader.replica.writes.propose([command], SimCompletion(lambda *_: None))
        cluster.run(20)
    # One entry for each round trip.
    engine = leader.replica._core._engine
    engine.replication._settings = replace(
        engine.local.settings, append_bytes_max=1, inflight_bytes_max=1
    )
    node = next(one for one in cluster.nodes.values() if one is not leader)
    node.crash(power_cut=True)
    node.wipe()
    refusals = []

    def try_to_read(turned):
        if turned is node:
            replica, settings = node.replica, ConnectionSettings(node.config)
            Accounts(
                replica, InitialPassword(SecurityConfig(), replica, replica.context.observer)
            ).admit(settings)
            assert settings.acl_checker is not None
            if replica.store.status.key_count:
                refusals.append(settings.acl_checker.refusal([b"GET", b"key"]))
            if restarts and len(refusals) == 5:
                cluster.network.stall(around(cluster, {node.name}))

    cluster.turn_listeners.append(try_to_read)
    node.start()
    if restarts:
        cluster.run_until(lambda: len(refusals) > 5)
        node.crash(power_cut=False)
        node.start()
        cluster.run(200)
        assert set(refusals) == {UNCONFIRMED}
        cluster.network.heal()
    cluster.run_until(lambda: not node.replica.is_new)
    assert (refusals[0], refusals[-1].reason) == (UNCONFIRMED, "auth")
