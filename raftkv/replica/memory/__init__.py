"""Measures how much data this node has memory for, and keeps the cluster within that."""
