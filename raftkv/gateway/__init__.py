"""One address for plain Redis clients that survives the loss of any node."""
