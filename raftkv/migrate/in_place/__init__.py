"""`raftkv restore --in-place`: takes the keys of a running cluster back to a past state."""
