"""Cluster setup: config files, certificates and local node processes."""

# Five years. No node has the CA's key, so none can renew its own certificate.
CERTIFICATE_DAYS = 1826
