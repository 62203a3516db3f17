"""Reloads the gateway's password file while the gateway runs.

A new password is used only once a node has accepted it. So the file and the user may change in
either order, and a wrong or half-written file changes nothing.
"""

from __future__ import annotations

import logging
import os

from raftkv.errors import ConfigError
from raftkv.gateway.server import Gateway
from raftkv.system.secret_files import password_of, read_option_file

_log = logging.getLogger("raftkv.gateway")


class PasswordFile:
    """Keeps a gateway's login in step with the file that it came from."""

    def __init__(self, path: str, gateway: Gateway) -> None:
        self._path = path
        self._gateway = gateway
        # A pipe can be read only once.
        self._is_regular = os.path.isfile(path)
        self._refusal = ""

    async def reload(self) -> str:
        """Return why the file's password is not in use, or ""."""
        try:
            refusal = await self._use_file()
        except ConfigError as error:
            refusal = error.problems[0]
        if refusal and refusal != self._refusal:
            _log.warning("the changed password file is not in use: %s", refusal)
        self._refusal = refusal
        return refusal

    async def _use_file(self) -> str:
        login = self._gateway.login
        if login is None or not self._is_regular:
            return ""
        password = password_of(read_option_file("--password-file", self._path))
        if login.password == password:
            return ""
        refusal = await self._gateway.change_login(login._replace(password=password))
        if not refusal:
            _log.info("reloaded the password in %s", self._path)
        return refusal
