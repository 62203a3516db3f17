"""The loopback addresses other than 127.0.0.1 that tests may bind or connect from.

Linux has them all. macOS needs an alias for each, and its jobs in CI create those from the same
file, `loopback.txt`. To get another address, add a line there.
"""

from pathlib import Path

ADDRESSES = tuple(Path(__file__).with_name("loopback.txt").read_text(encoding="utf-8").split())


def loopback_address(number: int) -> str:
    """Return the address of a machine; the first one has the number 1."""
    assert 1 <= number <= len(ADDRESSES), f"tests/support/loopback.txt has no line {number}"
    return ADDRESSES[number - 1]
