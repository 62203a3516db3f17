"""Keeps data that is encrypted at its source out of unencrypted files.

A command describes the files that it will write as a `Destination`. `Nodes` checks it against each
node that it connects to, and `Destination.reading` against each file that is opened.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from raftkv.errors import RaftKvError
from raftkv.seams import Cipher, DataKeys
from raftkv.storage.encryption_keys import NO_KEYS, PLAIN


class UnencryptedCopyError(RaftKvError):
    """Encrypted data would become readable. No other node or backup is tried instead."""


class Destination(NamedTuple):
    """The files that a command writes.

    Attributes:
        name: What they are, for messages.
        keys: Their encryption keys.
        remedy: How the user gives keys, or does without them.
        may_be_unencrypted: The user has accepted files that anybody can read.
    """

    name: str
    keys: DataKeys
    remedy: str
    may_be_unencrypted: bool

    @property
    def refuses_encrypted(self) -> bool:
        return self.keys.newest_id == PLAIN and not self.may_be_unencrypted

    def refusal(self, finding: str) -> UnencryptedCopyError:
        return UnencryptedCopyError(
            f"{finding}, but {self.name} would be readable without a key; {self.remedy}"
        )

    def reading(self, keys: DataKeys) -> DataKeys:
        """Return the keys of a source, which raise instead of decrypting what must not go here."""
        return watched(keys, self._refuse_file) if self.refuses_encrypted else keys

    def _refuse_file(self, path: str) -> None:
        raise self.refusal(f"{path} is encrypted")


def watched(keys: DataKeys, on_encrypted: Callable[[str], None]) -> DataKeys:
    """Return keys that report each encrypted file's path; a source may also have plain files."""
    return keys if keys is NO_KEYS else _WatchedKeys(keys, on_encrypted)


class _WatchedKeys:
    def __init__(self, keys: DataKeys, on_encrypted: Callable[[str], None]) -> None:
        self._keys = keys
        self._on_encrypted = on_encrypted

    @property
    def newest_id(self) -> str:
        return self._keys.newest_id

    def new_cipher(self) -> Cipher | None:
        return self._keys.new_cipher()

    def cipher_of(self, label: bytes, path: str) -> Cipher | None:
        if (cipher := self._keys.cipher_of(label, path)) is not None:
            self._on_encrypted(path)
        return cipher

    def has(self, label: bytes) -> bool:
        return self._keys.has(label)

    def is_newest(self, label: bytes) -> bool:
        return self._keys.is_newest(label)

    def hide(self, name: str) -> str:
        return self._keys.hide(name)
