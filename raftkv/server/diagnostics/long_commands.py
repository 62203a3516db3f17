"""The long commands of the other nodes: keeps their reports, and asks to stop one.

A report carries a random token, which stops that command and no other. Only a later report tells
whether it did. `raftkv.node.busy` is the other side. Design: docs/adr/0086-stopping-a-command.md.

Runs only on the event loop thread.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from typing import Final, Literal

import msgspec

from raftkv.errors import CommandError
from raftkv.kv.acl.users import Users
from raftkv.resp.busy_probe import Busy
from raftkv.seams import Completion, Observer
from raftkv.server.cluster.peer_requests import PeerRequests
from raftkv.server.diagnostics.running_request import Description, sender_of
from raftkv.server.forwarding.forwarder import Forwarder
from raftkv.server.pipeline.context import PipelineContext
from raftkv.types import NodeId

STOP_PREFIX: Final = b"raftkv-stop\0"
# A node that sends no report for this long may be frozen, and no longer counts as busy.
REPORT_LIFE_MS: Final = 3000
STOP_WAIT_MS: Final = 5000
HAS_ENDED: Final = "ERR not stopped: the command has ended, or has entered the log"
IS_APPLYING: Final = "ERR not stopped: the command is in the log, so every node must finish it"

State = Literal["running", "applying", "stopped", "ended"]


class LongCommand(msgspec.Struct, frozen=True):
    """A node's report on the command that it executes.

    Attributes:
        id: Names it in RAFT KILL.
        log_index: The entry that is being applied, or 0.
        token: Stops it while it is `running`.
        users: The node's `digest_of_users`.
    """

    id: str
    state: State
    duration_ms: int
    log_index: int = 0
    token: bytes = b""
    users: bytes = b""
    request: Description = Description()

    @property
    def busy(self) -> Busy:
        stop_id = self.id if self.state == "running" else ""
        return Busy(self.duration_ms, self.state == "applying", stop_id)

    def fields(self, node: str) -> dict[str, bytes | int]:
        """Return what the log and RAFT BUSY show."""
        request, sender = self.request, self.request.sender
        return {
            "node": node.encode(),
            "id": self.id.encode(),
            "state": self.state.encode(),
            "duration_ms": self.duration_ms,
            "command": request.command,
            "key": request.key,
            "db": request.db,
            "user": sender.user,
            "client": sender.client.encode(),
            "name": sender.name,
            "via": sender.via.encode(),
            "log_index": self.log_index,
        }

    def log(self, observer: Observer, node: str) -> None:
        shown = {
            name: value.decode("utf-8", "backslashreplace") if isinstance(value, bytes) else value
            for name, value in self.fields(node).items()
            if value
        }
        observer.event("long_command", **shown)


_DECODER: Final = msgspec.msgpack.Decoder(LongCommand)


def encode_report(report: LongCommand) -> bytes:
    return msgspec.msgpack.encode(report)


def digest_of_users(users: Users) -> bytes:
    """Return a value that is equal on two nodes only if their users, passwords and rules are."""
    listed = sorted((name, user.number, user.rules()) for name, user in users.by_name.items())
    return hashlib.sha256(msgspec.msgpack.encode(listed)).digest()


class LongCommands:
    """What this node knows about the long commands of its peers.

    Attributes:
        send_urgent: Sends bytes to a peer address on a new connection; set by the listener.
    """

    def __init__(self, context: PipelineContext, forwarder: Forwarder) -> None:
        self.send_urgent: Callable[[str, bytes], None] = lambda _address, _request: None
        self._context = context
        self._forwarder = forwarder
        # Each with the time of its arrival.
        self._reports: dict[NodeId, tuple[LongCommand, int]] = {}
        self._stopping: PeerRequests[list[Completion]] = PeerRequests()

    def current(self) -> dict[NodeId, LongCommand]:
        """Return the report of each busy peer."""
        since_ms = self._context.clock.now_ms() - REPORT_LIFE_MS
        return {node: one for node, (one, at_ms) in self._reports.items() if at_ms > since_ms}

    def of_leader(self) -> LongCommand | None:
        leader = self._context.leader_tracker.leader
        return self.current().get(leader.id) if self._reports and leader is not None else None

    def leader_busy_ms(self) -> int:
        report = self.of_leader()
        return 0 if report is None else report.duration_ms

    def has_leaders_users(self) -> bool:
        """Whether a busy leader, which can confirm no login, has the same users as this node."""
        report = self.of_leader()
        return report is not None and report.users == digest_of_users(self._context.accounts.users)

    def received(self, node: NodeId, body: bytes | memoryview) -> None:
        """Handle a report; log and drop a malformed one."""
        try:
            report = _DECODER.decode(body)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            reason = f"long command: {error}"
            self._context.observer.event("peer_protocol_error", peer=node, reason=reason)
            return
        before, _ = self._reports.pop(node, (None, 0))
        if report.state in ("running", "applying"):
            if before is not None and before.id == report.id:
                report = msgspec.structs.replace(report, request=before.request)
            else:
                report = self._with_own_client(node, report)
            self._reports[node] = (report, self._context.clock.now_ms())
        if report.state != "running":
            outcome = "OK" if report.state == "stopped" else CommandError(HAS_ENDED)
            self._answer(self._stopping.take_answered(node, report.id) or [], outcome)

    def _with_own_client(self, node: NodeId, report: LongCommand) -> LongCommand:
        """Add and log the client of a request that this node has forwarded."""
        sender, replace = report.request.sender, msgspec.structs.replace
        run = self._forwarder.run_of(sender.forward)
        if run is not None and sender.via == self._context.replica.node_id:
            sender = replace(sender_of(run.asker), via=sender.via)
            report = replace(report, request=replace(report.request, sender=sender))
            report.log(self._context.observer, node)
        return report

    def stop(self, command_id: bytes, completion: Completion) -> None:
        """Ask the node that runs a command to stop it, and complete with the outcome."""
        for node, (report, _) in self._reports.items():
            member = self._context.replica.configuration.member(node)
            if report.id.encode() != command_id or member is None:
                continue
            if report.state != "running":
                completion.resolve([CommandError(IS_APPLYING)])
                return
            deadline_ms = self._context.clock.now_ms() + STOP_WAIT_MS
            waiting = self._stopping.add(node, report.id, deadline_ms, [])
            waiting.append(completion)
            if len(waiting) == 1:
                self.send_urgent(member.peer, STOP_PREFIX + report.token)
            return
        text = "ERR not stopped: no other node reports a command with this id; it may have ended"
        completion.resolve([CommandError(text)])

    def peer_down(self, node: NodeId) -> None:
        self._reports.pop(node, None)

    def tick(self, now_ms: int) -> None:
        """Give up on the requests to stop that no report has answered."""
        for node, waiting in self._stopping.take_overdue(now_ms):
            text = (
                f"UNKNOWN {node} has not confirmed the stop; check that "
                f"{self._context.replica.node_id} can connect to its peer address"
            )
            self._answer(waiting, CommandError(text))

    def _answer(self, waiting: list[Completion], outcome: object) -> None:
        for completion in waiting:
            completion.resolve([outcome])
