"""How long `raftkv up` waits for its gateway, with a log in the place of the process."""

import itertools

import pytest

from raftkv.cli.commands.local.local_cluster import LocalGateway, make_cluster
from raftkv.cli.commands.local.up_checks import GatewayCheck
from tests.support.free_ports import free_base_port, free_port


def cluster_with_gateway(directory, *, is_default):
    cluster = make_cluster(directory, nodes=1, base_port=free_base_port())
    cluster.gateway = LocalGateway(directory, cluster.nodes, free_port(), is_default=is_default)
    return cluster


@pytest.mark.parametrize("is_default", [True, False])
def test_only_a_gateway_that_was_asked_for_is_awaited_for_good(tmp_path, is_default):
    cluster, said = cluster_with_gateway(tmp_path, is_default=is_default), []
    cluster.gateway.log.write_text("TIME info not ready: no session\n")
    check = GatewayCheck(cluster, clock=itertools.count().__next__)
    for _ in range(20):
        check.refresh(said.append, has_leader=False)
    assert (check.is_awaited, said) == (True, [])
    for _ in range(20):
        check.refresh(said.append, has_leader=True)
    assert "".join(said).count("the gateway is not ready: no session") == 1
    assert (check.is_awaited, check.url) == (not is_default, "")
    cluster.gateway.log.write_text("TIME info ready\n")
    check.refresh(said.append, has_leader=True)
    assert (check.is_awaited, check.url) == (False, cluster.gateway.url)


def test_a_default_gateway_that_cannot_be_started_is_explained(tmp_path):
    cluster, said = cluster_with_gateway(tmp_path, is_default=True), []
    cluster.gateway.log.mkdir()
    cluster.gateway.try_to_spawn()
    check = GatewayCheck(cluster)
    check.refresh(said.append, has_leader=False)
    assert "gateway.log" in said[0]
    assert (check.is_awaited, cluster.ended()) == (False, [])


def test_a_restarted_gateway_is_not_ready_because_the_previous_one_was(tmp_path):
    gateway = cluster_with_gateway(tmp_path, is_default=True).gateway
    gateway.log.write_text(f"TIME info ready\nlistening on {gateway.url}\n")
    assert gateway.unready_reason() == "it is starting"
