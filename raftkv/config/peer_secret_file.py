"""Creates the file with the secret that the nodes of a cluster share.

Invariant: the secret is never readable by others, even briefly. `transport.peer_secret` reads it.
"""

from __future__ import annotations

import os
import secrets
from pathlib import Path

from raftkv.config.schema import Config, is_loopback
from raftkv.errors import ConfigError
from raftkv.system.file_writing import create_file, full_sync, link_target, sync_directory

# The secret is as long as the HMAC-SHA256 digest that it keys.
SECRET_BYTES = 32


def is_local_cluster(config: Config) -> bool:
    """Whether all nodes are local, in which case the first to start creates the peer secret."""
    addresses = [config.listen.peer, *(member.peer for member in config.members)]
    return all(is_loopback(address) for address in addresses)


def ensure_local_peer_secret(config: Config) -> bool:
    """Create the configured peer secret if it is missing and all nodes are local.

    This lets `raftkv start` work in a fresh checkout, which has no secret. On separate machines
    each node would create a different secret and reject the others, so there a missing file remains
    an error.

    Returns:
        Whether this call created the file.

    Raises:
        ConfigError: The file cannot be created.
    """
    path = config.security.peer_secret_file
    if not path or not is_local_cluster(config):
        return False
    try:
        return ensure_peer_secret(Path(path))
    except OSError as error:
        problem = f"{path} cannot be created: {error.strerror or error}"
        raise ConfigError([f"security.peer_secret_file: {problem}"]) from None


def ensure_peer_secret(path: Path) -> bool:
    """Create a random secret with mode 0600, unless the file exists.

    Safe to call from several processes at once: all end up with the same, complete secret.

    Returns:
        Whether this call created the file.

    Raises:
        OSError: The directory or the file cannot be created.
    """
    if path.exists():
        return False
    path = link_target(path)
    path.parent.mkdir(parents=True, exist_ok=True)
    temporary = path.with_name(f".{path.name}.{secrets.token_hex(8)}")
    file = create_file(temporary)
    try:
        with file:
            file.write(secrets.token_hex(SECRET_BYTES).encode() + b"\n")
            file.flush()
            full_sync(file.fileno())
        # Unlike rename, link fails if another process has already created the secret.
        os.link(temporary, path)
    except FileExistsError:
        return False
    finally:
        temporary.unlink()
    sync_directory(path.parent)
    return True
