"""The subcommands of `raftkv`."""
