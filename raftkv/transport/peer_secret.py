"""The peer secret: what its file means, and proofs that somebody knows it.

Each line of the file is a secret; there are several while the secret is changed. The file is
created by `cluster_files` and read by `secret_files`. No secret gets into a message or a log.

Who calls: `transport.credential_reload`, `transport.mesh`, and `raftkv acl reset`.
"""

from __future__ import annotations

import hmac
from dataclasses import dataclass, field
from typing import Final

from raftkv.kv.catalog import cluster_version as levels
from raftkv.secret_files import is_comment, read_node_file

# 128 bits of hexadecimal text: less than that can be guessed off line from one
# recorded handshake.
SECRET_BYTES_MIN: Final = 32
SECRET_BYTES_MAX: Final = 4096
_SETTING: Final = "security.peer_secret_file"


@dataclass(frozen=True, slots=True)
class PeerSecrets:
    """What a peer may prove that it knows.

    Attributes:
        known: The secrets, the one to dial with first; never empty.
        comments: Lines that version 0.2.0 took for secrets, and that are none.
        warnings: What the operator should change in the file.
    """

    known: tuple[bytes, ...] = field(repr=False)
    comments: tuple[bytes, ...] = field(default=(), repr=False)
    warnings: tuple[str, ...] = ()

    def accepted_at(self, cluster_version: int) -> tuple[bytes, ...]:
        """Return what proves a peer: comments only in a cluster at the version of 0.2.0."""
        return self.known + self.comments if cluster_version == levels.SAID else self.known


def load_secrets(path: str) -> PeerSecrets:
    """Read the peer secrets.

    Args:
        path: As in the config; empty means that the secret is empty.

    Raises:
        ConfigError: `read_node_file` refuses the file, or its secret is too short or too long.
    """
    if not path:
        return PeerSecrets((b"",))
    file = read_node_file(_SETTING, path)
    known = _secrets_in(b"\n".join(file.lines()))
    if len(known[-1]) < SECRET_BYTES_MIN:
        raise file.error(
            f"holds {len(known[-1])} bytes of secret; a secret has at least {SECRET_BYTES_MIN}"
        )
    if len(known[-1]) > SECRET_BYTES_MAX:
        raise file.error(f"holds more than {SECRET_BYTES_MAX} bytes of secret")
    # Older nodes read the bytes as they are. The whole file contains the secret, so it is safe.
    *older_lines, whole = _secrets_in(file.raw)
    comments = tuple(line for line in older_lines if line not in known)
    warnings = file.lone_comment_warnings()
    if comments and any(map(is_comment, file.text.splitlines())):
        warnings.append(
            file.message(
                "has a comment that version 0.2.0 took for a secret. In a cluster of that version, "
                "peers accept it until all nodes are upgraded; the other lines must be the same "
                "on every node"
            )
        )
    return PeerSecrets(tuple(dict.fromkeys((*known, whole))), comments, tuple(warnings))


def _secrets_in(text: bytes) -> list[bytes]:
    """Return each line and then the whole text; only that, if a line is too short for a secret."""
    lines = [line.strip() for line in text.splitlines() if line.strip()]
    if len(lines) < 2 or min(map(len, lines)) < SECRET_BYTES_MIN:
        return [text.strip()]
    return [*lines, text.strip()]


def sign(secret: bytes, text: bytes) -> bytes:
    """Return what proves that somebody who knows the secret means a text."""
    return hmac.digest(secret, text, "sha256").hex().encode()


def text_of_reset(challenge: bytes, user: bytes, record: bytes) -> bytes:
    """Return what is signed to give a user another password, on one connection to one node.

    No name has a zero byte in it, and no proof of the peers' handshake begins so.
    """
    return b"\0".join((b"raftkv-reset-user", challenge, user, record))
