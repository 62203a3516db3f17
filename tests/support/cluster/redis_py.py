"""Connects the cluster client of redis-py to a test cluster."""

from __future__ import annotations

from redis.cluster import ClusterNode as StartupNode

from tests.support.cluster.processes import RealCluster
from tests.support.cluster.wire import split_address


def startup_nodes(cluster: RealCluster) -> list[StartupNode]:
    return [StartupNode(*split_address(address)) for address in cluster.addresses]
