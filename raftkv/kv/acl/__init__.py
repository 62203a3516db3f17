"""Access control lists: users, the rule language, and the permission check of a request."""
