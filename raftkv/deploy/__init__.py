"""Cluster setup: config files, certificates and local node processes."""
