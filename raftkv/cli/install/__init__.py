"""`raftkv install`: turns a machine's directory into a running service."""
