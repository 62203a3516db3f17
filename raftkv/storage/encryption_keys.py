"""Encryption at rest: the key file, per-file key derivation and AES-GCM ciphers.

A data key never encrypts anything directly. Each data file has a random salt, from which its own
key is derived. Each block has a random nonce, because the same position may be rewritten after a
crash. A file stores its label (key id and salt) unencrypted, so a missing key can be distinguished
from damage before anything is decrypted.

Invariants: a key's id is derived from the key, so a mistyped line is rejected; keys never appear in
messages or logs.

Layout: docs/internals/formats/files.md.
"""

from __future__ import annotations

import hashlib
import os
import secrets
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.errors import ConfigError
from raftkv.system.file_writing import replace_file
from raftkv.system.secret_files import read_node_file
from raftkv.system.text_files import why_wide

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM

KEY_BYTES: Final = 32
ID_BYTES: Final = 8
SALT_BYTES: Final = 16
LABEL_BYTES: Final = ID_BYTES + SALT_BYTES
NONCE_BYTES: Final = 12
# Bytes added to each encrypted block: the nonce and the authentication tag.
ENCRYPTION_OVERHEAD_BYTES: Final = NONCE_BYTES + 16
# Replaces the first key in the key file when new files are to be unencrypted.
PLAIN: Final = "plain"

_SETTING = "security.data_key_file"
_HEAD = """\
# Encryption keys for a raftkv node's data: one id and key per line, newest first.
# The data cannot be read without them. Keep a backup, separate from the data.
"""


class DataKey(NamedTuple):
    """A data key.

    Attributes:
        id: Public identifier, derived from the secret.
        secret: 32 random bytes.
    """

    id: bytes
    secret: bytes

    def __repr__(self) -> str:
        """Show only the id, so that the secret cannot appear in a traceback."""
        return f"DataKey({self.id.hex()})"


def make_key(secret: bytes) -> DataKey:
    """Build a key from 32 random bytes, deriving its id."""
    name = hashlib.blake2b(b"data key of raftkv", key=secret, digest_size=ID_BYTES).digest()
    return DataKey(name, secret)


class FileCipher:
    """Encrypts and decrypts the blocks of one file. Thread-safe.

    Attributes:
        label: Key id and salt, which the file stores unencrypted.
    """

    __slots__ = ("_aead", "_random_bytes", "label")

    def __init__(self, aead: AESGCM, label: bytes, random_bytes: Callable[[int], bytes]) -> None:
        self._aead = aead
        self._random_bytes = random_bytes
        self.label = label

    def seal(self, data: bytes | bytearray | memoryview, associated_data: bytes) -> bytes:
        """Encrypt a block with a fresh nonce.

        Args:
            data: The plaintext.
            associated_data: Identifies the block's position in the file. It is authenticated, but
                not included in the result.
        """
        nonce = self._random_bytes(NONCE_BYTES)
        return nonce + self._aead.encrypt(nonce, data, associated_data)

    def unseal(self, encrypted: bytes | memoryview, associated_data: bytes) -> bytes:
        """Decrypt and authenticate the output of `seal`.

        Raises:
            ValueError: It was modified, or encrypted for another position or file.
        """
        from cryptography.exceptions import InvalidTag

        try:
            return self._aead.decrypt(
                encrypted[:NONCE_BYTES], encrypted[NONCE_BYTES:], associated_data
            )
        except (InvalidTag, ValueError) as error:
            raise ValueError(
                f"the data cannot be decrypted with key {key_id(self.label)}"
            ) from error


class KeyRing:
    """A node's key ring; implements `seams.DataKeys`.

    Args:
        keys: The keys, newest first.
        path: Path of the key file, for messages.
        writes_plain: Whether new files are unencrypted.
        random_bytes: Source of salts and nonces, which must never repeat.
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
        """Id of the key used for new files, or `plain`."""
        return PLAIN if self._newest is None else self._newest.id.hex()

    @property
    def ids(self) -> frozenset[str]:
        return frozenset(one.hex() for one in self._keys)

    def new_cipher(self) -> FileCipher | None:
        """Return the cipher for a new file, or None if new files are unencrypted."""
        if self._newest is None:
            return None
        return self._cipher(self._newest, self._newest.id + self._random_bytes(SALT_BYTES))

    def cipher_of(self, label: bytes, path: str) -> FileCipher | None:
        """Return the cipher for an existing file.

        Args:
            label: The file's key label; empty if it is unencrypted.
            path: The file's path, for messages.

        Raises:
            ConfigError: The key is missing. The message has its id.
        """
        if not label:
            return None
        key = self._keys.get(label[:ID_BYTES])
        if key is not None:
            return self._cipher(key, label)
        wanted = f"key {key_id(label)}, which {path} is encrypted with"
        if self._path:
            raise ConfigError([f"{_SETTING}: {self._path} has no {wanted}"])
        raise ConfigError([f"{_SETTING}: must name the file with {wanted}"])

    def has(self, label: bytes) -> bool:
        """Whether a file with this label can be read."""
        return not label or label[:ID_BYTES] in self._keys

    def is_newest(self, label: bytes) -> bool:
        """Whether a file with this label uses the same key as new files, or both use none."""
        return label[:ID_BYTES] == (b"" if self._newest is None else self._newest.id)

    def hide(self, name: str) -> str:
        """Return a keyed hash of `name` as 32 hex digits, or `name` if encryption is off.

        A plain digest of the data in a file name would let an attacker confirm a guess.
        """
        if self._newest is None:
            return name
        secret = self._newest.secret
        return hashlib.blake2b(name.encode(), key=secret, digest_size=16).hexdigest()

    def _cipher(self, key: DataKey, label: bytes) -> FileCipher:
        # Imported lazily, since most nodes do not encrypt.
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM
        from cryptography.hazmat.primitives.hashes import SHA256
        from cryptography.hazmat.primitives.kdf.hkdf import HKDF

        salt = label[ID_BYTES:]
        file_key = HKDF(SHA256(), KEY_BYTES, salt, b"file of raftkv").derive(key.secret)
        return FileCipher(AESGCM(file_key), label, self._random_bytes)


NO_KEYS: Final = KeyRing()


def key_id(label: bytes) -> str:
    """Return the key id in a label as hex, or `plain` for an empty label."""
    return label[:ID_BYTES].hex() or PLAIN


# ------------------------------------------------------------------------- key file


def load_data_keys(path: str) -> KeyRing:
    """Read the key file. An empty `path` means no encryption.

    Raises:
        ConfigError: The file is missing, damaged, unreadable, or accessible to others.
    """
    if not path:
        return NO_KEYS
    keys, writes_plain = parse_keys(path, _read(path))
    return KeyRing(keys, path=path, writes_plain=writes_plain)


def option_problem(error: ConfigError, option: str = "--data-key-file") -> str:
    """Return the problem with a key file, naming a command line option instead of the setting."""
    return error.problems[0].replace(f"{_SETTING}:", f"{option}:")


def add_data_key(path: str) -> str:
    """Durably add a new key as the newest, creating the key file if needed.

    Returns:
        The id of the new key.

    Raises:
        ConfigError: The existing file is invalid, or the file cannot be written.
    """
    key = make_key(secrets.token_bytes(KEY_BYTES))
    _replace(path, [f"{key.id.hex()} {key.secret.hex()}", *_lines_of_keys(path)])
    return key.id.hex()


def write_plain(path: str) -> None:
    """Durably turn off encryption for new files, keeping the keys for existing ones.

    Raises:
        ConfigError: The key file is missing, invalid, or cannot be written.
    """
    if not os.path.lexists(path):
        raise _key_file_error(path, "does not exist")
    _replace(path, [PLAIN, *_lines_of_keys(path)])


def _lines_of_keys(path: str) -> list[str]:
    if not os.path.lexists(path):
        return []
    keys, _ = parse_keys(path, _read(path))
    return [f"{key.id.hex()} {key.secret.hex()}" for key in keys]


def _replace(path: str, lines: Sequence[str]) -> None:
    """Replace the key file atomically, keeping its owner."""
    try:
        replace_file(path, (_HEAD + "".join(f"{line}\n" for line in lines)).encode())
    except OSError as error:
        raise _key_file_error(path, f"cannot be written: {error.strerror or error}") from error


def _read(path: str) -> str:
    return read_node_file(_SETTING, path).text.decode("ascii", "replace")


def parse_keys(path: str, text: str) -> tuple[list[DataKey], bool]:
    """Return the keys in a key file, and whether new files are to be unencrypted.

    Raises:
        ConfigError: The content is invalid. The message contains no secret.
    """
    keys: list[DataKey] = []
    writes_plain = False
    for number, line in enumerate(text.splitlines(), start=1):
        fields = line.split()
        if not fields or fields[0].startswith("#"):
            continue
        if fields == [PLAIN] and not keys and not writes_plain:
            writes_plain = True
            continue
        key = _parse_key(fields)
        if key is None:
            damage = f"is damaged in line {number}: id and key do not match"
            raise _key_file_error(path, why_wide(text.encode()) or damage)
        if key in keys:
            raise _key_file_error(path, f"has key {key.id.hex()} twice")
        keys.append(key)
    if not keys:
        raise _key_file_error(path, "contains no key")
    return keys, writes_plain


def _parse_key(fields: Sequence[str]) -> DataKey | None:
    try:
        name, secret = (bytes.fromhex(field) for field in fields)
    except ValueError:
        return None
    if len(secret) != KEY_BYTES:
        return None
    key = make_key(secret)
    return key if key.id == name else None


def _key_file_error(path: str, why: str) -> ConfigError:
    return ConfigError([f"{_SETTING}: {path} {why}"])
