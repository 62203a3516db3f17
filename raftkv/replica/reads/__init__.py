"""Linearizable reads on the leader and on followers."""
