"""The side of the leader in the protocol of the resuming gateway."""
