"""The load generator of `raftkv bench`."""
