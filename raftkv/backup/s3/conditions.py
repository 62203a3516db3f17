"""Finds out whether a store has conditional writes, and in which form it wants an ETag."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable
from typing import Final

from raftkv.backup.records import BackupError
from raftkv.backup.s3.bucket import (
    NoSuchObjectError,
    PreconditionError,
    Prefix,
    UnsupportedError,
    unquoted,
)
from raftkv.backup.s3.index import PROBE_NAME

EtagForm = Callable[[str], str]

_DATA: Final = b"probe"
_WRONG_ETAG: Final = "0" * 32


class NoConditionalWritesError(BackupError):
    """The store cannot keep a second writer out of an archive.

    Attributes:
        reason: What the store does instead.
    """

    def __init__(self, url: str, reason: str) -> None:
        super().__init__(
            f"{url}: the object store {reason}, so two writers could damage the archive; follow "
            "into a directory, and copy that. Single backups do not need conditional writes"
        )
        self.reason = reason


def quoted(etag: str) -> str:
    return f'"{unquoted(etag)}"'


def probe_conditions(prefix: Prefix) -> EtagForm:
    """Try true and false conditions on a temporary object; return the form of ETag that works.

    Raises:
        NoConditionalWritesError: A true condition fails, or a false one does not.
        ObjectStoreError: Another request has failed.
    """
    # Named like a piece, so that a writer sweeps it up if this process is killed.
    name = f"{PROBE_NAME}.{0:012d}-0-{os.urandom(6).hex()}"
    # Without a condition, so that another fault of the store is not blamed on one.
    prefix.put(name, _DATA)
    try:
        form = _try_conditions(prefix, name)
    except UnsupportedError as error:
        prefix.delete(name)
        reason = "does not implement conditional writes"
        raise NoConditionalWritesError(prefix.url, reason) from error
    except NoConditionalWritesError:
        prefix.delete(name)
        raise
    prefix.delete(name)
    return form


def _try_conditions(prefix: Prefix, name: str) -> EtagForm:
    def accepts(header: str, value: str) -> bool:
        with contextlib.suppress(PreconditionError, NoSuchObjectError):
            prefix.put(name, _DATA, **{header.replace("-", ""): value})
            return True
        return False

    # The standard has quotes, but some stores compare them too.
    forms = (one for one in (quoted, unquoted) if accepts("If-Match", one(prefix.get(name)[1])))
    if (form := next(forms, None)) is None:
        raise NoConditionalWritesError(prefix.url, "refuses If-Match with the right ETag")
    false = {"If-None-Match": "*", "If-Match": form(_WRONG_ETAG)}
    if ignored := [header for header, value in false.items() if accepts(header, value)]:
        raise NoConditionalWritesError(prefix.url, f"ignores {' and '.join(ignored)}")
    prefix.delete(name)
    if not accepts("If-None-Match", "*"):
        # It exists if only the reply to an earlier attempt was lost.
        try:
            prefix.get(name)
        except NoSuchObjectError:
            reason = "refuses If-None-Match for a new object"
            raise NoConditionalWritesError(prefix.url, reason) from None
    return form
