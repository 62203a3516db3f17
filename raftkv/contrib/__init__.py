"""Adapters that carry other libraries through a failover; see docs/reference/compatibility.md.

Each module needs the library that it is named after, which raftkv does not install.
"""
