"""`raftkv backup`: take, follow, verify and inspect backups."""
