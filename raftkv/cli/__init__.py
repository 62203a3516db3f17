"""The `raftkv` command line: thin wrappers over the client library, the config and the node."""
