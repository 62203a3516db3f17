"""Recent changes, for watches, for reads at past revisions and for WATCH."""
