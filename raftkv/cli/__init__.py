"""The `raftkv` command line: its commands, the shell, and the diagnosis of clusters."""
