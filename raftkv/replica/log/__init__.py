"""Makes the Raft log durable, and delays messages until the writes they depend on are synced."""
