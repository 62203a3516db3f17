"""A user who keeps writing while their permissions are granted and revoked.

Each node runs the production ACL check: `LeaderTracker`, which says when a leader is up to date,
and `Accounts`. From the acknowledgement of a revocation until the next grant, no write of the user
may take effect through any node. The user also writes in the first turn in which a new leader
accepts writes, when held requests are executed.

Active in one run of five, because its proposals change the rest of the run.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Sequence
from typing import Any

from raftkv.config.schema import Config
from raftkv.kv.catalog.opcodes import Command, ErrorReply, Opcode
from raftkv.seams import Failure
from raftkv.server.auth.accounts import Accounts
from raftkv.server.auth.initial_password import InitialPassword
from raftkv.server.clients.settings import ConnectionSettings
from raftkv.server.cluster.leader_tracker import LeaderTracker
from tests.support.sim.cluster import SimCluster, SimCompletion, SimNode, Violation

USER = b"ann"
# The key never exists, so the request changes nothing.
REQUEST = [b"DEL", b"key of ann"]
COMMAND: Command = (int(Opcode.DEL), REQUEST[1])
GIVEN: Command = (int(Opcode.ACL_SETUSER), USER, b"on", b"nopass", b"+@all", b"~*")
TAKEN: Command = (int(Opcode.ACL_SETUSER), USER, b"resetkeys")
PAUSE_MS = 10
_SHARE = 0.2


class _FrontEnd:
    """The ACL checker of one process; implements `ports.ReplicaListener`."""

    def __init__(self, rights: Rights, node: SimNode, config: Config) -> None:
        self._rights = rights
        self._node = node
        replica: Any = node.replica
        timeout_ms = config.timing.election_timeout_ms[1]
        self.leader_tracker = LeaderTracker(replica, replica.context.clock, timeout_ms)
        self._accounts = Accounts(
            replica, InitialPassword(config.security, replica, replica.context.observer)
        )
        self._settings = ConnectionSettings(config)
        self._rests_until_ms = 0.0

    def leader_changed(self) -> None:
        self.leader_tracker.leader_changed()

    def turn_ended(self) -> None:
        self._accounts.follow()
        if self.leader_tracker.is_catching_up:
            self.leader_tracker.catch_up()
        now_ms = self._node.world.now_ms
        if self.leader_tracker.leads and now_ms >= self._rests_until_ms:
            self._rests_until_ms = now_ms + PAUSE_MS
            self.try_write()

    def try_write(self) -> None:
        if self.leader_tracker.leads and self._may_write():
            self._rights.write(self._node)

    def _may_write(self) -> bool:
        user = self._accounts.find(USER)
        if user is None:
            return False
        self._accounts.log_in(self._settings, USER, user.number)
        acl_checker = self._settings.acl_checker
        return acl_checker is None or acl_checker.refusal(REQUEST) is None

    def accepting_changed(self) -> None:
        """Ignored: the user sends too little for backpressure to matter."""

    def on_forwards_applied(self, marks: Sequence[bytes], results: Sequence[object]) -> None:
        """Ignored: nothing is forwarded."""

    def publish(self, messages: Sequence[list[bytes]]) -> None:
        """Ignored: there are no scripts."""


class Rights:
    """The user of one run, and the owner who grants and revokes the permissions.

    Attributes:
        counts: Their actions, by name.
    """

    def __init__(self, cluster: SimCluster, seed: int) -> None:
        self.counts: Counter[str] = Counter()
        self._cluster = cluster
        self._world = cluster.world
        self._dice = random.Random(f"rights of seed {seed}")
        self._is_taken = self._waits = False
        # Number of the owner's latest request.
        self._number = 0
        self._asked: SimNode | None = None
        self._running = self._dice.random() < _SHARE
        if self._running:
            cluster.turn_listeners.append(self._turned)
            cluster.crash_listeners.append(self._crashed)
            self._rest()

    def stop(self) -> None:
        self._running = False

    def _turned(self, node: SimNode) -> None:
        """Attach an ACL checker to a newly started process."""
        if node.replica.listener is None:
            node.replica.listener = _FrontEnd(self, node, node.config)

    # ------------------------------------------------------------------ the owner

    def _rest(self) -> None:
        self._world.after(self._dice.uniform(5, 60), self._act)

    def _act(self) -> None:
        if not self._running:
            return
        self._rest()
        leader = self._cluster.leader()
        if self._waits or leader is None or self._world.now_ms < self._cluster.quiet_until_ms:
            return
        self._waits, self._asked = True, leader
        self._number += 1
        number = self._number
        takes = not self._is_taken and self._dice.random() < 0.7
        # From now on, the user may have permission again.
        self._is_taken = False

        def answered(results: list[Any] | None, _failure: Failure | None) -> None:
            done = results is not None and not isinstance(results[0], ErrorReply)
            self._world.after(
                self._dice.uniform(0.05, 1.0), lambda: self._told(number, takes and done)
            )

        completion = SimCompletion(answered, leader)
        leader.guarded(
            lambda: leader.replica.writes.propose([TAKEN if takes else GIVEN], completion)
        )

    def _crashed(self, node: SimNode) -> None:
        """Abandon a request whose node has crashed."""
        if node is self._asked:
            self._number += 1
            self._waits = False

    def _told(self, number: int, is_taken: bool) -> None:
        if number == self._number:
            self._waits, self._is_taken = False, is_taken
            self.counts["rights_taken"] += is_taken
            node = self._asked
            if is_taken and node.alive and node.replica.listener is not None:
                # A request may arrive before the node's next turn.
                node.guarded(node.replica.listener.try_write)

    # ------------------------------------------------------------------- the user

    def write(self, node: SimNode) -> None:
        """Send a write that has passed the node's ACL check."""
        if not self._running:
            return
        is_taken = self._is_taken

        def answered(results: list[Any] | None, _failure: Failure | None) -> None:
            if results is None:
                return
            self.counts["rights_used"] += 1
            if is_taken:
                raise Violation(
                    f"{node.name} let a write pass after its user had lost the right to it",
                    invariant="no_write_passes_a_taken_right",
                )

        node.replica.writes.propose([COMMAND], SimCompletion(answered, node))
