"""What the server knows about the cluster: leader, topology and addresses."""
