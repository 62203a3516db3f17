"""`raftkv top`: the busiest clients and hottest keys of a cluster."""
