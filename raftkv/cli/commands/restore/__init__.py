"""`raftkv restore`: into a new cluster, in place, or some keys."""
