"""Keys of the data at rest: the file that holds them, and what encrypts with them.

Owns the format of that file, and how the key of
one file of data is made. A key never encrypts anything itself: each file of data has
a random salt, and with it a key of its own. Each piece of a file has a random nonce,
because the same position may be written again after a crash. What a file says of its
key in the clear is its label: the id of the key, and the salt. So a missing key can be
told from damage before anything is decrypted.

Invariants: the id of a key is made from the key, so that a line with a wrong letter is
refused; no key gets into a message or a log.

Layout: docs/reference/formats.md. Who calls: node and cli read and write the file;
storage.wal, storage.wal_recovery and storage.sealed_file encrypt.
"""

from __future__ import annotations

import hashlib
import os
import secrets
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.errors import ConfigError
from raftkv.file_writing import replace_file
from raftkv.secret_files import read_node_file

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM

KEY_BYTES: Final = 32
ID_BYTES: Final = 8
SALT_BYTES: Final = 16
LABEL_BYTES: Final = ID_BYTES + SALT_BYTES
NONCE_BYTES: Final = 12
# What a piece grows by: its nonce, and the tag that proves it whole.
SEAL_BYTES: Final = NONCE_BYTES + 16
# Stands in the place of the first key where new files are to be plain.
PLAIN: Final = "plain"

_SETTING = "security.data_key_file"
_HEAD = """\
# Keys of a raftkv node's data at rest: an id and a key a line, the newest first.
# Without them nobody can read that data. Keep a copy in another place than the data.
"""


class DataKey(NamedTuple):
    """One key.

    Attributes:
        id: Bytes that name it, made from it.
        secret: 32 random bytes.
    """

    id: bytes
    secret: bytes

    def __repr__(self) -> str:
        """Tell the id only, also in a traceback."""
        return f"DataKey({self.id.hex()})"


def make_key(secret: bytes) -> DataKey:
    """Return the key that is made of 32 random bytes."""
    name = hashlib.blake2b(b"data key of raftkv", key=secret, digest_size=ID_BYTES).digest()
    return DataKey(name, secret)


class Cipher:
    """Encrypts the pieces of one file. May be used by several threads.

    Attributes:
        label: What the file says of its key.
    """

    __slots__ = ("_aead", "_random_bytes", "label")

    def __init__(self, aead: AESGCM, label: bytes, random_bytes: Callable[[int], bytes]) -> None:
        self._aead = aead
        self._random_bytes = random_bytes
        self.label = label

    def seal(self, data: bytes | bytearray | memoryview, place: bytes) -> bytes:
        """Encrypt a piece, which can be opened with the same `place` only.

        Args:
            data: The piece.
            place: Where in the file it belongs; not encrypted, and not a part of the result.
        """
        nonce = self._random_bytes(NONCE_BYTES)
        return nonce + self._aead.encrypt(nonce, data, place)

    def unseal(self, sealed: bytes | memoryview, place: bytes) -> bytes:
        """Decrypt what `seal` returned.

        Raises:
            ValueError: It is not that, or was made for another place or file.
        """
        from cryptography.exceptions import InvalidTag

        try:
            return self._aead.decrypt(sealed[:NONCE_BYTES], sealed[NONCE_BYTES:], place)
        except (InvalidTag, ValueError) as error:
            raise ValueError(f"key {key_id(self.label)} does not open it") from error


class DataKeys:
    """All keys that a node has; implements `seams.DataKeys`.

    Args:
        keys: The newest first.
        path: Of their file, for messages.
        writes_plain: New files are not encrypted.
        random_bytes: For salts and nonces; never to return the same again.
    """

    def __init__(
        self,
        keys: Sequence[DataKey] = (),
        *,
        path: str = "",
        writes_plain: bool = False,
        random_bytes: Callable[[int], bytes] = os.urandom,
    ) -> None:
        self._keys = {key.id: key for key in keys}
        self._path = path
        self._newest = None if writes_plain or not keys else keys[0]
        self._random_bytes = random_bytes

    @property
    def newest_id(self) -> str:
        """Id of the key of new files, or `plain`."""
        return PLAIN if self._newest is None else self._newest.id.hex()

    def new_cipher(self) -> Cipher | None:
        """Return what encrypts a new file; None where it is to be plain."""
        if self._newest is None:
            return None
        return self._cipher(self._newest, self._newest.id + self._random_bytes(SALT_BYTES))

    def cipher_of(self, label: bytes, path: str) -> Cipher | None:
        """Return what encrypts a file that is there.

        Args:
            label: What the file says of its key; empty where it is plain.
            path: Of the file, for messages.

        Raises:
            ConfigError: Its key is not here. Names the key.
        """
        if not label:
            return None
        key = self._keys.get(label[:ID_BYTES])
        if key is not None:
            return self._cipher(key, label)
        wanted = f"key {key_id(label)}, which {path} is encrypted with"
        if self._path:
            raise ConfigError([f"{_SETTING}: {self._path} has no {wanted}"])
        raise ConfigError([f"{_SETTING}: has to name the file with {wanted}"])

    def has(self, label: bytes) -> bool:
        """Whether a file with this label can be read."""
        return not label or label[:ID_BYTES] in self._keys

    def is_newest(self, label: bytes) -> bool:
        """Whether a file with this label is encrypted as new ones are."""
        return label[:ID_BYTES] == (b"" if self._newest is None else self._newest.id)

    def hide(self, name: str) -> str:
        """Return a name of 32 hex digits that tells nothing of the one given.

        A digest of the data would let people who guess the data prove their guess.
        """
        if self._newest is None:
            return name
        secret = self._newest.secret
        return hashlib.blake2b(name.encode(), key=secret, digest_size=16).hexdigest()

    def _cipher(self, key: DataKey, label: bytes) -> Cipher:
        # Not before it is needed: most nodes never do.
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM
        from cryptography.hazmat.primitives.hashes import SHA256
        from cryptography.hazmat.primitives.kdf.hkdf import HKDF

        salt = label[ID_BYTES:]
        own = HKDF(SHA256(), KEY_BYTES, salt, b"file of raftkv").derive(key.secret)
        return Cipher(AESGCM(own), label, self._random_bytes)


NO_KEYS: Final = DataKeys()


def key_id(label: bytes) -> str:
    """Return the id of the key that a label names, as people write it; `plain` without one."""
    return label[:ID_BYTES].hex() or PLAIN


# ----------------------------------------------------------------- the file of keys


def load_data_keys(path: str) -> DataKeys:
    """Read the file of keys.

    Args:
        path: As in the config; empty means that there is none.

    Raises:
        ConfigError: The file is missing, damaged, cannot be read, or others may read it.
    """
    if not path:
        return NO_KEYS
    keys, writes_plain = parse_keys(path, _read(path))
    return DataKeys(keys, path=path, writes_plain=writes_plain)


def add_data_key(path: str) -> str:
    """Put a new key before all others; makes the file if there is none. Durable on return.

    Returns:
        The id of the new key.

    Raises:
        ConfigError: The file that is there cannot be used, or none can be written.
    """
    key = make_key(secrets.token_bytes(KEY_BYTES))
    _replace(path, [f"{key.id.hex()} {key.secret.hex()}", *_lines_of_keys(path)])
    return key.id.hex()


def write_plain(path: str) -> None:
    """Let new files of data be plain; the keys stay, for the old ones. Durable on return.

    Raises:
        ConfigError: There is no file of keys that can be used, or it cannot be written.
    """
    if not os.path.lexists(path):
        raise _refused(path, "does not exist")
    _replace(path, [PLAIN, *_lines_of_keys(path)])


def _lines_of_keys(path: str) -> list[str]:
    if not os.path.lexists(path):
        return []
    keys, _ = parse_keys(path, _read(path))
    return [f"{key.id.hex()} {key.secret.hex()}" for key in keys]


def _replace(path: str, lines: Sequence[str]) -> None:
    """Write the whole file, for its old owner; a crash leaves the old or the new one."""
    try:
        replace_file(path, (_HEAD + "".join(f"{line}\n" for line in lines)).encode())
    except OSError as error:
        raise _refused(path, f"cannot be written: {error.strerror or error}") from error


def _read(path: str) -> str:
    return read_node_file(_SETTING, path).text.decode("ascii", "replace")


def parse_keys(path: str, text: str) -> tuple[list[DataKey], bool]:
    """Return the keys of a file, and whether new files are to be plain.

    Raises:
        ConfigError: Something else stands there; tells no key.
    """
    keys: list[DataKey] = []
    writes_plain = False
    for number, line in enumerate(text.splitlines(), start=1):
        words = line.split()
        if not words or words[0].startswith("#"):
            continue
        if words == [PLAIN] and not keys and not writes_plain:
            writes_plain = True
            continue
        key = _parse_key(words)
        if key is None:
            raise _refused(path, f"is damaged in line {number}: no id with the key it was made of")
        if key in keys:
            raise _refused(path, f"has key {key.id.hex()} twice")
        keys.append(key)
    if not keys:
        raise _refused(path, "holds no key")
    return keys, writes_plain


def _parse_key(words: Sequence[str]) -> DataKey | None:
    try:
        name, secret = (bytes.fromhex(word) for word in words)
    except ValueError:
        return None
    if len(secret) != KEY_BYTES:
        return None
    key = make_key(secret)
    return key if key.id == name else None


def _refused(path: str, why: str) -> ConfigError:
    return ConfigError([f"{_SETTING}: {path} {why}"])
