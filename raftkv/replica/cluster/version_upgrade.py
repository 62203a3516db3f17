"""In which formats a leader writes, and when the cluster goes on to newer ones.

While a cluster is upgraded, some members know less than others. They tell it when their
links come up; one that says nothing is as old as can be. A leader writes what the log has
agreed on so far (`kv.catalog.cluster_version`), and refuses what goes beyond. Once every member,
learners included, is linked and knows more, it proposes SET_LEVEL. From then on no older version
can join, and there is no way back.

Owner: replica.replica. Tests: tests/unit/replica/cluster/test_version_upgrade.py, tests/sim.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from raftkv.config.schema import MIB, Limits
from raftkv.engine.ready import PeerHello
from raftkv.kv.apply.exactly_once import ONCE_HEAD
from raftkv.kv.apply.transactions import commands_inside
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.opcodes import Command, ErrorReply, Opcode
from raftkv.kv.store import KvStore
from raftkv.replica.writes.chunked_proposals import bytes_of
from raftkv.replica.writes.leader_proposals import LeaderProposal
from raftkv.seams import Observer
from raftkv.types import Configuration, NodeId

_NOT_EXECUTED = ErrorReply("ERR not executed: a command sent together with it is not available")
# Requests that members of versions before 0.2.0 take, unless their files say something else.
_OLD_REQUEST_BYTES_MAX = 8 * MIB
_COMPOUND = frozenset((int(Opcode.EXEC), int(Opcode.TXN)))


_TOO_LARGE = (
    "ERR not executed: until all members of the cluster have been upgraded, a request may have "
    "{} bytes; see raft_upgrade_waits_for in RAFT STATUS"
)


class LevelSwitch(LeaderProposal):
    """What the linked members know, and the proposal to use it.

    Attributes:
        newest: The level that this node knows.
    """

    def __init__(
        self,
        node_id: NodeId,
        observer: Observer,
        newest: int = cluster_version.NEWEST,
        limits: Limits = Limits(),  # noqa: B008 frozen
        recovered_index: int = 0,
    ) -> None:
        """Know nobody yet.

        Args:
            node_id: Of this node.
            observer: Hears when the level has risen.
            newest: See `newest`.
            limits: Of this node: where its file says nothing, neither do those of the others.
            recovered_index: End of the log at the start; what is replayed is no news.
        """
        super().__init__()
        is_set = limits.request_bytes_max != Limits().request_bytes_max
        self._old_bytes_max = limits.request_bytes_max if is_set else _OLD_REQUEST_BYTES_MAX
        self._node_id = node_id
        self._observer = observer
        self.newest = newest
        self._linked: dict[NodeId, PeerHello] = {}
        self._proposed = cluster_version.UNKNOWN
        self._recovered_index = recovered_index
        self._enforced = 0

    def linked(self, node: NodeId, hello: PeerHello) -> None:
        """A member has said what it knows."""
        self._linked[node] = hello

    @property
    def linked_nodes(self) -> tuple[NodeId, ...]:
        """The members that are linked."""
        return tuple(self._linked)

    def lost(self, node: NodeId) -> None:
        """It may come back as another version."""
        self._linked.pop(node, None)

    # ------------------------------------------------------------ what is written

    def written(self, level: int) -> int:
        """Return the level at which this node writes as a leader.

        Args:
            level: Of the store. Where nothing has been written yet, the members decide.
        """
        if level != cluster_version.UNKNOWN:
            return level
        says_nothing = any(not hello.level for hello in self._linked.values())
        return cluster_version.WITHOUT_HISTORY if says_nothing else cluster_version.WITH_HISTORY

    def refusals(self, commands: Sequence[Command], level: int) -> list[ErrorReply] | None:
        """Return an error for each command where one of them is not known to all members."""
        written = self.written(level)
        if written >= self.newest:
            return None
        if written < cluster_version.SAID and any(
            bytes_of(command) > self._old_bytes_max for command in commands
        ):
            return [ErrorReply(_TOO_LARGE.format(self._old_bytes_max))] * len(commands)
        beyond = [_first_beyond(command, written) for command in commands]
        if not any(beyond):
            return None
        return [_refusal(opcode) if opcode else _NOT_EXECUTED for opcode in beyond]

    # ----------------------------------------------------------------- the switch

    def required(self, level: int) -> int:
        """Return what a peer must know to be linked with; 0 while that may be anything."""
        required = max(level, self._proposed) if self.is_under_way else level
        return required if required >= cluster_version.SAID else 0

    def raised(self, level: int, index: int) -> None:
        """The store has a new level, by the entry or the snapshot of this index."""
        if level >= cluster_version.SAID and index > self._recovered_index:
            self._observer.event("formats_raised", to=level)

    def take_outdated(self, level: int) -> tuple[NodeId, ...]:
        """Return, once, who is linked and knows less than has just become required.

        No member does, but one that wants to be added may.
        """
        required = self.required(level)
        if required == self._enforced:
            return ()
        self._enforced = required
        return tuple(node for node, hello in self._linked.items() if hello.level < required)

    def held_back_by(self, level: int, configuration: Configuration) -> tuple[NodeId, ...]:
        """Return the members for which the cluster waits before it uses what this node knows."""
        if level >= self.newest:
            return ()
        return tuple(
            member.id
            for member in configuration.members
            if member.id != self._node_id and self._known_by(member.id) < self.newest
        )

    @property
    def may_all_know_the_newest(self) -> bool:
        """Whether no member that is linked knows less than this node."""
        return all(hello.level >= self.newest for hello in self._linked.values())

    def version_of(self, node: NodeId) -> str:
        """Return the version that a linked member runs; empty where it has not said it."""
        hello = self._linked.get(node)
        return hello.version if hello is not None else ""

    def _wanted(self, store: KvStore, configuration: Configuration, _now_ms: int) -> Command | None:
        """Look whether all members, the latest that the log has, know more than is used."""
        if store.level >= self.newest:
            return None
        others = (self._known_by(m.id) for m in configuration.members if m.id != self._node_id)
        common = min((self.newest, *others))
        if common < cluster_version.SAID or common <= store.level:
            return None
        self._proposed = common
        return (int(Opcode.SET_LEVEL), common)

    def _known_by(self, node: NodeId) -> int:
        hello = self._linked.get(node)
        return hello.level if hello is not None else cluster_version.UNKNOWN


def _first_beyond(command: Command, level: int) -> Opcode | None:
    """Return the first opcode of a command, or inside it, that began after a level."""
    if command[0] == Opcode.EVAL:
        # The log gets an EXEC in its place.
        return None
    commands: Iterable[Command] = (command,)
    if command[0] == Opcode.ONCE:
        command = command[ONCE_HEAD:]
        commands = (*commands, command)
    if command[0] in _COMPOUND:
        commands = (*commands, *commands_inside(command))
    for opcode, *_ in commands:
        if cluster_version.BEGAN.get(opcode, 0) > level:
            return Opcode(opcode)
    return None


def _refusal(opcode: Opcode) -> ErrorReply:
    name = opcode.name.replace("_", " ")
    return ErrorReply(
        f"ERR {name} is not available before all members of the cluster have been upgraded: "
        "see raft_upgrade_waits_for in RAFT STATUS"
    )
