"""Whose share of a budget a lease, a cached script or an index counts towards.

An owner is the number of a user with restricted permissions. Ownership grants no rights.
"""

from __future__ import annotations

from typing import Final

# Stands for the users with all permissions, and for all users before cluster version 9.
NO_OWNER: Final = -1


def logged_owner(operand: object) -> int:
    """Return an owner from the log.

    Raises:
        TypeError: No snapshot could hold it.
    """
    if type(operand) is not int or not NO_OWNER <= operand < 1 << 63:
        raise TypeError("a logged owner is not the number of a user")
    return operand


def owner_field(owner: int) -> tuple[int, ...]:
    """Return the optional last field of a command or of a row in a snapshot."""
    return () if owner == NO_OWNER else (owner,)
