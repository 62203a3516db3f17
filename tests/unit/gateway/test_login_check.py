"""The login that a new gateway tries before it replaces one that runs."""

import asyncio
import sys

import pytest

from raftkv.client.protocol import Login
from raftkv.gateway import restart
from raftkv.gateway.server import Gateway
from tests.support.gateway_nodes import FakeNodes

pytestmark = pytest.mark.asyncio

CLUSTER_ID = "c" * 32


async def problem_after(change, *, has_leader, resume=True):
    async with FakeNodes() as cluster:
        cluster.password = b"other" if "password" in change else b"secret"
        for node in cluster.nodes:
            node.cluster_id = "d" * 32 if change == "cluster" else CLUSTER_ID
            node.is_cut_off = change == "no leader"
            node.level = 7 if change == "old" else 8
        if change == "permission":
            cluster.nodes[0].may_resume = False
        for node in cluster.nodes[: {"one down": 1, "all down": 3}.get(change, 0)]:
            await node.kill()
        gateway = Gateway(
            cluster.addresses, login=Login(b"gateway", b"secret"), cluster_id=CLUSTER_ID,
            resume=resume,
        )  # fmt: skip
        problem = await gateway.try_login(has_leader=has_leader)
        assert sum(node.logins.count(b"secret") for node in cluster.nodes) <= (
            3 if change in ("no leader", "old") else 1
        )
        return problem


@pytest.mark.parametrize(
    ("change", "cause"),
    [("password", "WRONGPASS"), ("permission", "NOPERM"), ("cluster", "not to the pinned")],
)
async def test_a_refusal_is_a_problem_if_the_caller_has_a_leader(change, cause):
    assert cause in await problem_after(change, has_leader=True)
    assert not await problem_after(change, has_leader=False)


@pytest.mark.parametrize("has_leader", [True, False])
async def test_nodes_that_may_be_too_old_are_a_problem_even_in_an_outage(has_leader):
    assert "upgrade every node to 0.7.0" in await problem_after("old", has_leader=has_leader)


@pytest.mark.parametrize("change", ["nothing", "one down"])
async def test_one_node_that_accepts_the_login_is_enough(change):
    assert not await problem_after(change, has_leader=True)


@pytest.mark.parametrize("has_leader", [True, False])
@pytest.mark.parametrize("change", ["all down", "no leader"])
async def test_an_outage_is_a_problem_only_if_the_caller_has_a_leader(change, has_leader):
    assert bool(await problem_after(change, has_leader=has_leader)) == has_leader


async def test_a_plain_gateway_needs_a_login_only_if_its_predecessor_had_one():
    assert not await problem_after("password", has_leader=False, resume=False)
    assert not await problem_after("permission", has_leader=True, resume=False)
    assert await problem_after("password", has_leader=True, resume=False)


def install(monkeypatch, script):
    monkeypatch.setattr(sys, "argv", ["raftkv"])
    monkeypatch.setattr(restart, "_own_command", lambda: ["/bin/sh", "-c", script])


@pytest.mark.parametrize(("version", "is_refused"), [("0.6.0", True), ("0.7.0", False)])
async def test_a_restart_into_a_gateway_that_the_nodes_refuse_is_refused(
    monkeypatch, version, is_refused
):
    install(monkeypatch, f"echo raftkv {version}")
    obstacle = await restart.obstacle_to_exec((), lambda: asyncio.sleep(0, result=True))
    assert obstacle.endswith("install 0.7.0 or later") if is_refused else not obstacle


@pytest.mark.parametrize(("keeps_leader", "obstacle"), [(True, "no login"), (False, "")])
async def test_a_leader_that_is_lost_during_the_check_is_no_obstacle(
    monkeypatch, keeps_leader, obstacle
):
    script = 'test "$_RAFTKV_HAS_LEADER" = 0 || { echo no login >&2; exit 1; }'
    install(monkeypatch, script)
    answers = [True, keeps_leader]

    async def reaches_leader():
        return answers.pop(0)

    assert await restart.obstacle_to_exec((), reaches_leader) == obstacle
