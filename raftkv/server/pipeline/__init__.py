"""The path of a request: ACL check, routing, dispatch and forwarding to the leader."""
