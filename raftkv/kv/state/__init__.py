"""The replicated state: keys, history, leases, sessions and memory accounting."""
