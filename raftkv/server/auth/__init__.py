"""Authentication, the ACL log, quotas and rate limits."""
