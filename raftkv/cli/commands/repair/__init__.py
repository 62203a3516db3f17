"""Commands that repair the data directories of stopped nodes."""
