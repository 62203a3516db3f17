"""Log time and lease time, the two replicated clocks."""
