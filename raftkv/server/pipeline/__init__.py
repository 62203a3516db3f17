"""The path of a request on one node: the ACL check, the choice of a route, and runs."""
