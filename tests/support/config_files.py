"""Sample configuration files."""

from __future__ import annotations

MINIMAL = """
[node]
id = "n1"
data_dir = "data/n1"
[listen]
client = "127.0.0.1:7001"
peer = "127.0.0.1:7101"
admin = "127.0.0.1:7201"
[[members]]
id = "n1"
client = "127.0.0.1:7001"
peer = "127.0.0.1:7101"
"""
