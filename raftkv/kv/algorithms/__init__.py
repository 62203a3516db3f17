"""Data structures and algorithms that do not depend on the store."""
