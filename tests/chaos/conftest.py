"""Forks nodes from a fork server, because the scripts restart them many times."""

from tests.support.cluster.fixtures import forked_nodes as forked_nodes
