"""Commands that a node answers itself, without the log."""
