"""The secret-file and certificate checks of `raftkv config check`.

They use the node's own loaders, so the results agree. A file that a node would reject is a problem.
A missing or unreadable file is only a warning, because a config is often checked on another machine
or by another user.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence

from raftkv.config.schema import Config
from raftkv.deploy.cluster_files import is_local_cluster
from raftkv.errors import ConfigError
from raftkv.server.auth.initial_password import initial_password_warnings, read_password_file
from raftkv.storage.encryption_keys import load_data_keys
from raftkv.transport.peer_secret import load_secrets
from raftkv.transport.tls_certificates import missing_file, read_certificates, uses_tls

_CANNOT_START = "a node cannot start here: "


def check_secret_files(config: Config) -> tuple[list[str], list[str]]:
    """Check a config's secret files and certificates; return the warnings and the errors."""
    warnings: list[str] = []
    problems: list[str] = []

    def check(path: str, read: Callable[[str], Sequence[str]]) -> None:
        try:
            warnings.extend(read(path) if path else ())
        except ConfigError as error:
            if os.access(path, os.R_OK):
                problems.extend(error.problems)
            else:
                warnings.append(_CANNOT_START + error.problems[0])

    files = config.security
    if os.path.exists(files.peer_secret_file) or not is_local_cluster(config):
        check(files.peer_secret_file, lambda path: load_secrets(path).warnings)
    check(files.password_file, lambda path: initial_password_warnings(read_password_file(path)))
    check(files.data_key_file, _data_key_warnings)
    if missing := missing_file(config):
        warnings.append(_CANNOT_START + missing)
    elif uses_tls(config):
        try:
            read_certificates(config)
        except ConfigError as error:
            problems.extend(error.problems)
    return warnings, problems


def _data_key_warnings(path: str) -> Sequence[str]:
    load_data_keys(path)
    return ()
