"""Writes sample secret files."""

from __future__ import annotations

COMMENT = b"# managed by the configuration system, do not edit"


def write(path, content, mode=0o600):
    path.write_bytes(content)
    path.chmod(mode)
    return str(path)
