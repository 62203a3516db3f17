"""Keeps writers out of Redis: by a pause, by a fence, or by taking the users' keys away."""

from __future__ import annotations

import contextlib
import secrets
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final

from raftkv.errors import CommandError, RaftKvError
from raftkv.kv.catalog.databases import STAGING_PREFIX
from raftkv.migrate.live.errors import SwitchRefusedError
from raftkv.migrate.live.server import LiveServer
from raftkv.migrate.redis_source import RedisAddress, RedisSource
from raftkv.types.move_routes import POPS

_SETTINGS: Final = ("min-replicas-to-write", "min-replicas-max-lag")
# No server has this many replicas, so it refuses every write with NOREPLICAS.
_FENCE: Final = ("1000000", "10")
_UNFENCED: Final = ("0", "10")
_KILLS: Final = [("CLIENT", "KILL", "TYPE", kind) for kind in ("normal", "pubsub")]
_REWRITE: Final = ("CONFIG", "REWRITE")
_NO_REWRITE: Final = (
    "Redis cannot rewrite its config file, so it would take writes again after a restart. After "
    "the switch, stop Redis, or keep the applications away from it."
)
# The id of no client.
_NOBODY: Final = 1 << 62
# While Redis is the target, only this user may touch keys.
MOVER_USER: Final = b"raftkv-move"


class RedisControl:
    """The administrative commands of a move, as far as the user of the connection may send them."""

    def __init__(
        self, server: LiveServer, address: RedisAddress, warn: Callable[[str], None]
    ) -> None:
        self._server = server
        self._address = address
        self._warn = warn
        (refusal,) = server.execute_all([("CONFIG", "SET", _SETTINGS[0], "nothing")])
        self.can_fence = bool(self.fence_values()) and "integer" in str(refusal)
        self.can_pause = self._succeeds(("CLIENT", "PAUSE", 0, "WRITE"))
        self.can_kill = self._succeeds(("CLIENT", "KILL", "ADDR", "nobody"))

    def fence_values(self) -> list[str]:
        """Return the values of the settings that fence Redis; none if they are hidden."""
        (values,) = self._server.execute_all([("CONFIG", "GET", *_SETTINGS)])
        is_shown = isinstance(values, dict) and len(values) == len(_SETTINGS)
        return [values[one.encode()].decode() for one in _SETTINGS] if is_shown else []

    def is_fenced(self) -> bool:
        return self.fence_values()[:1] == [_FENCE[0]]

    def _succeeds(self, request: Sequence[Any]) -> bool:
        return not isinstance(self._server.execute_all([request])[0], CommandError)

    def shortcomings(self) -> Iterator[str]:
        """Yield what the operator must do at a switch, because Redis does not let the mover."""
        if not (self.can_fence and self.can_kill):
            denied = "CLIENT KILL" if self.can_fence else "CONFIG SET"
            yield (
                f"Redis denies {denied}, so it cannot be fenced. To switch, stop the applications, "
                "run raftkv switch --unfenced, stop Redis or change its passwords, and then start "
                "the applications."
            )
            return
        if not self.can_pause:
            yield "Redis denies CLIENT PAUSE, so during the switch writes get NOREPLICAS and fail."
        listing = ("CLIENT", "LIST", "ID", _NOBODY)
        if not (self._succeeds(listing) and self._succeeds(("CLIENT", "UNBLOCK", _NOBODY))):
            yield (
                "Redis denies CLIENT LIST or CLIENT UNBLOCK, so a Celery worker can lose the job "
                "that it takes just before the pause. Stop such workers for the switch."
            )
        if not self._may_rewrite():
            yield _NO_REWRITE
        yield from self._on_replicas([("CONFIG", "GET", *_SETTINGS)])

    def _may_rewrite(self) -> bool:
        """Ask without rewriting, which would also write the users into the file."""
        has_file = self._server.info("server").get("config_file")
        # Outside a transaction, DISCARD fails with another error if it is allowed.
        may_discard = "without MULTI" in str(self._server.execute_all([("DISCARD",)])[0])
        if not (has_file and may_discard and self._succeeds(("MULTI",))):
            return False
        may_rewrite = self._succeeds(_REWRITE)
        self._server.execute("DISCARD")
        return may_rewrite

    def _on_replicas(self, requests: list[tuple[str, ...]]) -> Iterator[str]:
        """Send requests to each replica, and yield advice about those that fail."""
        for name, text in self._server.info("replication").items():
            if name.startswith("slave") and text.startswith("ip="):
                fields = dict(one.split("=", 1) for one in text.split(","))
                host = f"[{fields['ip']}]" if ":" in fields["ip"] else fields["ip"]
                address = self._address._replace(place=f"{host}:{fields['port']}")
                try:
                    with contextlib.closing(RedisSource(address, database=0)) as replica:
                        for request in requests:
                            replica.execute(*request)
                except RaftKvError as error:
                    yield (
                        f"The fence cannot be changed on a replica ({error}). After the switch, "
                        "stop that replica, so that no failover lets it take writes."
                    )

    def close_connection(self, number: int) -> None:
        """Keep an earlier mover, which may only be frozen, from pausing or fencing Redis."""
        self._succeeds(("CLIENT", "KILL", "ID", number))

    def end_waits_for_jobs(self) -> None:
        """Let every blocking pop time out now. A gateway closes its connection instead."""
        (listing,) = self._server.execute_all([("CLIENT", "LIST", "TYPE", "normal")])
        lines = listing.splitlines() if isinstance(listing, bytes) else []
        clients = (dict(one.partition(b"=")[::2] for one in line.split()) for line in lines)
        waiting = [one for one in clients if b"b" in one[b"flags"] and one[b"cmd"].upper() in POPS]
        self._server.execute_all([("CLIENT", "UNBLOCK", one[b"id"]) for one in waiting])

    def pause(self, seconds: float) -> None:
        if self.can_pause:
            self._server.execute("CLIENT", "PAUSE", round(seconds * 1000), "WRITE")

    def unpause(self) -> None:
        if self.can_pause:
            self._succeeds(("CLIENT", "UNPAUSE"))

    def change_count(self) -> str:
        """Return a value that every write changes, also one that names no key."""
        return self._server.info("persistence").get("rdb_changes_since_last_save", "")

    def fence(self, *, keeps_clients: bool = False) -> None:
        """Refuse all writes, also after a restart, and close the other clients.

        Raises:
            SwitchRefusedError: Redis does not confirm the fence.
        """
        # They share one turn of Redis, so no client is there long enough to get an error.
        requests = [_setting(_FENCE)] * self.can_fence
        requests += _KILLS * (self.can_kill and not keeps_clients)
        for reply in self._server.execute_all(requests):
            if isinstance(reply, CommandError):
                raise SwitchRefusedError(f"Redis cannot be fenced: {reply}")
        if self.can_fence:
            (reply,) = self._server.execute_all([("DEL", STAGING_PREFIX + b"fence")])
            if not str(reply).startswith(("NOREPLICAS", "NOPERM")):
                raise SwitchRefusedError("Redis takes writes in spite of min-replicas-to-write")
            if not self._succeeds(_REWRITE) and not keeps_clients:
                self._warn(_NO_REWRITE)

    def lift_fence(self, values: Sequence[str], *, lasts: bool = True) -> None:
        """Return to earlier values of the settings; with `lasts`, also after a restart."""
        if self.is_fenced():
            self._server.execute(*_setting(values or _UNFENCED))
        if lasts and self.can_fence:
            self._succeeds(_REWRITE)

    def repeat_on_replicas(self) -> None:
        """Give the replicas the same fence, or none, in case one of them becomes the master."""
        if self.can_fence:
            for advice in self._on_replicas([_setting(self.fence_values()), _REWRITE]):
                self._warn(advice)

    # ------------------------------------------------------------ Redis as the target

    def key_rules(self) -> dict[bytes, list[bytes]] | None:
        """Return the rules that let each user touch keys; None if the users cannot be changed."""
        lines, deleted = self._server.execute_all([("ACL", "LIST"), ("ACL", "DELUSER", MOVER_USER)])
        if isinstance(lines, CommandError) or isinstance(deleted, CommandError):
            return None
        rules: dict[bytes, list[bytes]] = {}
        for line in lines:
            root, bracket, selectors = line.partition(b" (")
            _, name, *words = root.split()
            rules[name] = [one for one in words if one.startswith((b"~", b"%"))]
            rules[name] += (bracket + selectors).split()
        return {name: one for name, one in rules.items() if one and name != MOVER_USER}

    def admit_only_mover(self, names: Sequence[bytes]) -> RedisAddress:
        """Take all keys away from these users, and return the login of a new user who has them.

        `key_rules` has deleted an earlier mover's user, which has closed its connections.
        """
        password = secrets.token_hex(32)
        for name in names:
            self._server.execute("ACL", "SETUSER", name, "resetkeys", "clearselectors")
        self._server.execute("ACL", "SETUSER", MOVER_USER, "on", f">{password}", "~*", "+@all")
        return self._address._replace(user=MOVER_USER.decode(), password=password)

    def admit_users(self, key_rules: Mapping[bytes, Sequence[bytes]]) -> None:
        """Undo `admit_only_mover`."""
        if key_rules:
            self._server.execute("ACL", "DELUSER", MOVER_USER)
            for name in key_rules.keys() & set(self._server.execute("ACL", "USERS")):
                rules = key_rules[name]
                self._server.execute("ACL", "SETUSER", name, "resetkeys", "clearselectors", *rules)
            # A file may have been written meanwhile.
            self._server.execute_all([_REWRITE])


def _setting(values: Sequence[str]) -> tuple[str, ...]:
    return "CONFIG", "SET", *(word for pair in zip(_SETTINGS, values, strict=True) for word in pair)
