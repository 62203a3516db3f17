"""Commands that start a node, or prepare its config, certificates and keys."""
