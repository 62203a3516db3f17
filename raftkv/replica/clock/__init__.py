"""The two replicated clocks: log time, for key expiry, and lease time, for leases and sessions."""
