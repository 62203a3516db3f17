"""Defaults that the gateway shares with the nodes. It starts without loading their settings."""

from typing import Final

READ_AHEAD_BYTES_MAX: Final = 256 * 1024 * 1024
