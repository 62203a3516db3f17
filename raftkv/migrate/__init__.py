"""Export and import: JSON Lines, Redis, RDB files, etcd and Consul dumps."""
