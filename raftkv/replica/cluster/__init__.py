"""Membership, leadership transfer and cluster version upgrades."""
