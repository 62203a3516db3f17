"""Batch encoding and execution: transactions, exactly-once writes and the state hash."""
