"""Taking and transferring snapshots, and checking that replicas agree."""
