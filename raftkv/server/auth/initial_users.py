"""Reads `security.users_file`, which has the format of Redis' ACL file."""

from __future__ import annotations

import secrets

from raftkv.errors import CommandError
from raftkv.kv.acl.passwords import SALT_BYTES
from raftkv.kv.acl.setuser import prepared
from raftkv.kv.acl.users import DEFAULT, User
from raftkv.system.secret_files import is_comment, read_node_file


def read_users_file(path: str) -> dict[bytes, list[bytes]]:
    """Return each user's rules as the log holds them. Hashing takes 60 ms for each password.

    Raises:
        ConfigError: The file cannot be read, or a line is invalid. The line is not quoted, because
            it may hold a password.
    """
    file = read_node_file("security.users_file", path)
    users: dict[bytes, list[bytes]] = {}
    for number, line in enumerate(file.text.splitlines(), start=1):
        words = line.split()
        if not words or is_comment(line):
            continue
        if words[0] != b"user" or len(words) < 2 or b"\0" in line:
            raise file.error(f"line {number}: expected `user NAME RULE...`")
        if words[1] == DEFAULT:
            raise file.error(f"line {number}: `default` is set by security.password_file")
        if words[1] in users:
            raise file.error(f"line {number}: this user is listed twice")
        try:
            users[words[1]] = prepared(User(0), words[2:], secrets.token_bytes(SALT_BYTES))
        except CommandError:
            raise file.error(f"line {number}: ACL SETUSER would refuse these rules") from None
    return users
