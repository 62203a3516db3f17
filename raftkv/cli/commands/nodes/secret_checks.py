"""The secret-file and certificate checks of `raftkv config check`.

They use the node's own loaders, so the results agree. A file that a node would reject is a problem.
A missing or unreadable file is reported apart, because a config is often checked on another machine
or by another user.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from typing import NamedTuple

from raftkv.config.peer_secret_file import is_local_cluster
from raftkv.config.schema import Config
from raftkv.errors import ConfigError
from raftkv.server.auth.initial_password import open_address, read_password_file
from raftkv.server.auth.initial_users import read_users_file
from raftkv.storage.encryption_keys import load_data_keys
from raftkv.system.secret_files import password_warnings
from raftkv.transport.peer_secret import load_node_secrets
from raftkv.transport.tls_certificates import missing_file, read_certificates, uses_tls
from raftkv.transport.tls_chain import expiry_warning


class FileFindings(NamedTuple):
    """The result of checking the files that a config names.

    Attributes:
        warnings: A node would start, but something needs attention.
        unavailable: Files that are missing here, or that this user cannot read.
        problems: Files that a node would refuse.
    """

    warnings: list[str]
    unavailable: list[str]
    problems: list[str]


def check_secret_files(config: Config) -> FileFindings:
    """Check a config's secret files and certificates."""
    warnings, unavailable, problems = findings = FileFindings([], [], [])

    def check(path: str, read: Callable[[str], Sequence[str]]) -> None:
        try:
            warnings.extend(read(path) if path else ())
        except ConfigError as error:
            if os.access(path, os.R_OK):
                problems.extend(error.problems)
            else:
                unavailable.append(error.problems[0])

    files = config.security
    if os.path.exists(files.peer_secret_file) or not is_local_cluster(config):
        check(files.peer_secret_file, lambda _path: load_node_secrets(config).warnings)
    check(files.password_file, lambda path: password_warnings(read_password_file(path)))
    check(files.users_file, _users_warnings)
    check(files.data_key_file, _data_key_warnings)
    if missing := missing_file(config):
        unavailable.append(missing)
    elif uses_tls(config):
        try:
            chain = read_certificates(config).chain
            if warning := expiry_warning(chain, int(datetime.now(UTC).timestamp())):
                warnings.append(warning)
        except ConfigError as error:
            problems.extend(error.problems)
    return findings


def password_problem(config: Config) -> tuple[str, bool]:
    """Say why other machines may be refused, or "", and whether the node would found a cluster.

    An existing cluster may have a password in its log.
    """
    address, security = open_address(config), config.security
    if not address or security.password_file or not security.protected_mode:
        return "", False
    has_data = os.path.exists(os.path.join(config.node.data_dir, "identity"))
    is_new = not (has_data or config.node.cluster_id)
    condition = "" if is_new else " unless the cluster has a password"
    return (
        f"security.password_file: is missing, so {address} refuses clients from other machines"
        f"{condition}; to let everybody in, set security.protected_mode = false"
    ), is_new


def _users_warnings(path: str) -> Sequence[str]:
    return () if read_users_file(path) else [f"security.users_file: {path} lists no user"]


def _data_key_warnings(path: str) -> Sequence[str]:
    load_data_keys(path)
    return ()
