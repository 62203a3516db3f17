"""Keeps data that is encrypted at its source out of unencrypted files.

A command describes the files that it will write as a `Destination`. `Nodes` checks it against each
node that it connects to, and `Destination.reading` against each file that is opened.
"""

from __future__ import annotations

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
        return _RefusingKeys(keys, self) if self.refuses_encrypted and keys is not NO_KEYS else keys


class _RefusingKeys:
    """`DataKeys` that open only unencrypted files; one source may have both kinds."""

    def __init__(self, keys: DataKeys, destination: Destination) -> None:
        self._keys = keys
        self._destination = destination

    @property
    def newest_id(self) -> str:
        return self._keys.newest_id

    def new_cipher(self) -> Cipher | None:
        return self._keys.new_cipher()

    def cipher_of(self, label: bytes, path: str) -> Cipher | None:
        if self._keys.cipher_of(label, path) is not None:
            raise self._destination.refusal(f"{path} is encrypted")
        return None

    def has(self, label: bytes) -> bool:
        return self._keys.has(label)

    def is_newest(self, label: bytes) -> bool:
        return self._keys.is_newest(label)

    def hide(self, name: str) -> str:
        return self._keys.hide(name)
