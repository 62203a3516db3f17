"""Counts the memory of the data, and releases that memory after deletions."""
