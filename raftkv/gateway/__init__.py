"""A TCP proxy that gives Redis clients one address that survives the loss of any node."""
