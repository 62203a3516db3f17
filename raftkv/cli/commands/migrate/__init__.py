"""`raftkv export` and `raftkv import`."""
