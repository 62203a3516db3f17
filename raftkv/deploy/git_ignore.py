"""Keeps generated secrets out of any git repository that their directory is in, now or later."""

from __future__ import annotations

from pathlib import Path


def ignore(directory: Path, *patterns: str) -> None:
    """Add the patterns that the directory's `.gitignore` lacks; create both if necessary.

    Raises:
        OSError: The file cannot be read or written.
    """
    path = directory / ".gitignore"
    text = path.read_bytes() if path.exists() else b""
    missing = [line for line in map(str.encode, patterns) if line not in text.splitlines()]
    if missing:
        directory.mkdir(parents=True, exist_ok=True)
        start = b"\n" if text and not text.endswith(b"\n") else b""
        with path.open("ab") as file:
            file.write(start + b"\n".join(missing) + b"\n")
