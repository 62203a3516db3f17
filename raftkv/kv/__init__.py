"""The replicated state machine: deterministic, without I/O, clocks or randomness."""
