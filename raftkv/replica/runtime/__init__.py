"""Process housekeeping: garbage collection, worker threads and long commands."""
