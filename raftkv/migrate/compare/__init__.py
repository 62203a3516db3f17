"""`raftkv import --compare`: finds the keys that differ between a source and the cluster."""
