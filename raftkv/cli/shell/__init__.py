"""The interactive shell, `raftkv cli`."""
