"""Says whether a running Redis fits into raftkv, for `raftkv import --check`."""
