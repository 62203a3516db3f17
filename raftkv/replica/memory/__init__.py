"""How much data each node has memory for, and the limit that follows for the cluster."""
