"""The nodes of the sweep are forked from a process that has imported everything."""

from tests.support.cluster.fixtures import forked_nodes as forked_nodes
