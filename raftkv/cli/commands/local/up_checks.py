"""What `raftkv up` waits for besides a leader: the gateway, and durable Pub/Sub.

Invariant: the default gateway may delay the line `Ready:`, but never prevents it.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import Any

import click

from raftkv import Client
from raftkv.cli.commands.local.local_cluster import ClusterDirectory, LocalGateway
from raftkv.client.status import NodeStatus, status_from_reply
from raftkv.errors import ConfigError, RequestError
from raftkv.types import MemberRole

Say = Callable[[str], None]

# What is still not ready this long after the nodes is reported.
_REPORT_S = 5.0
# Longer, because `up` then goes on without a URL.
_DEFAULT_GATEWAY_S = 10.0
_LOGIN_ADVICE = "  To give it a login, set RAFTKV_USER and RAFTKV_PASSWORD_FILE for `{}`."
_DURABLE_PUBSUB = "durable-pubsub"


def _is_login_error(error: object) -> bool:
    return any(code in str(error) for code in ("NOAUTH", "NOPERM", "WRONGPASS"))


class GatewayCheck:
    """Follows the state of the gateway, and explains why it is not ready.

    Attributes:
        problem: Empty if the gateway is ready, or if there is none.
    """

    def __init__(
        self, cluster: ClusterDirectory, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self.problem = ""
        self._cluster = cluster
        self._clock = clock
        self._since_s = clock()
        self._is_reported = False
        self._has_served = self._has_ended = False

    @property
    def url(self) -> str:
        """The gateway's URL while it is ready; otherwise empty."""
        gateway = self._cluster.gateway
        return gateway.url if gateway and not self.problem else ""

    @property
    def is_awaited(self) -> bool:
        """Whether the cluster does not count as ready because of the gateway."""
        gateway = self._cluster.gateway
        if gateway is None or not self.problem:
            return False
        return not (gateway.is_default and (self._is_reported or self._has_ended))

    def refresh(self, say: Say, *, has_leader: bool) -> None:
        gateway = self._cluster.gateway
        if gateway is None:
            return
        if gateway.failure and not gateway.adopt():
            self.problem = f"no gateway: {gateway.failure}"
            self._report(say, gateway.remedy)
            return
        self._has_ended = gateway.has_ended()
        reason = "it has ended" if self._has_ended else gateway.unready_reason()
        self.problem = reason and f"the gateway is not ready: {reason.rstrip('.')}"
        self._has_served = self._has_served or not reason
        if not reason or not has_leader or self._has_ended:
            self._since_s, self._is_reported = self._clock(), False
            return
        if self._is_reported or (_is_login_error(reason) and self._give_up(gateway)):
            return
        if self._clock() - self._since_s > (
            _DEFAULT_GATEWAY_S if gateway.is_default else _REPORT_S
        ):
            advice = _LOGIN_ADVICE.format("up") if _is_login_error(reason) else ""
            self._report(say, advice, f"  Full log: {gateway.log}")

    def _give_up(self, gateway: LocalGateway) -> bool:
        """Stop a default gateway that this command started and that cannot log in.

        Its failed logins would make the nodes throttle all clients on this machine.
        """
        if not gateway.is_default or not gateway.is_running or self._has_served:
            return False
        # What the gateway has logged may be from a node that was still starting.
        try:
            with self._cluster.open_client() as client:
                client.execute("RAFT", "STATUS")
                client.execute("RAFT", "GATEWAY", "INFO")
        except (RequestError, ConfigError) as error:
            if _is_login_error(error):
                remedy = _LOGIN_ADVICE.format(self._cluster.restart_command)
                gateway.give_up(f"it cannot log in: {str(error).rstrip('.')}", remedy)
        return bool(gateway.failure)

    def _report(self, say: Say, *advice: str) -> None:
        if not self._is_reported:
            self._is_reported = True
            say(click.style(self.problem, fg="yellow"))
            for line in filter(None, advice):
                say(line)


class DurablePubSubCheck:
    """Waits until all data nodes have durable Pub/Sub on or off, if the voters' configs agree.

    Args:
        cluster: The cluster that is starting.
        is_chosen: `--durable-pubsub` or its opposite was given, which undoes an earlier
            `CONFIG SET`.

    Attributes:
        problem: Empty once there is nothing to wait for.
    """

    def __init__(self, cluster: ClusterDirectory, *, is_chosen: bool) -> None:
        self._cluster = cluster
        self._is_chosen = is_chosen
        choices = {node.durable_pubsub for node in cluster.nodes if node.role is MemberRole.VOTER}
        self._is_explicit = None not in choices
        self._is_wanted = False not in choices
        self._goal = "in force" if self._is_wanted else "off"
        agree = self._is_wanted or choices == {False}
        self.problem = f"durable Pub/Sub is not {self._goal} yet" if choices and agree else ""
        self._due_s: float | None = None
        self._has_reset = False
        self._log_ends: dict[str, int] = {}

    def refresh(self, say: Say, statuses: Sequence[NodeStatus]) -> None:
        """Ask the nodes, all of which know a leader."""
        if not self.problem:
            return
        try:
            with self._cluster.open_client() as client:
                reason = self._ask(client, say)
        except (RequestError, ConfigError) as error:
            reason = str(error).rstrip(".")
            if isinstance(error, ConfigError) or _is_login_error(error):
                text = f"`up` cannot check that durable Pub/Sub is {self._goal}: {reason}"
                say(click.style(text, fg="yellow"))
                say(_LOGIN_ADVICE.format("up"))
                reason = ""
        for status in statuses:
            if reason and (members := status.fields.get("upgrade_waits_for")):
                reason = f"the cluster's upgrade waits for {members}"
        self.problem = reason and f"durable Pub/Sub is not {self._goal}: {reason}"
        self._due_s = self._due_s or time.monotonic() + _REPORT_S
        if self.problem and time.monotonic() > self._due_s:
            self._due_s = float("inf")
            say(click.style(self.problem, fg="yellow"))

    def _ask(self, client: Client[bytes], say: Say) -> str:
        """Return what is left to wait for."""
        for node in self._cluster.nodes:
            if node.role is MemberRole.WITNESS:
                continue
            # Until a node has applied its log, it may show the value of an earlier run.
            view = client.node(node.client)
            status = status_from_reply(node.client, view.execute("RAFT", "STATUS"))
            end = int(status.fields["last_index"])
            if status.applied_index < min(end, self._log_ends.setdefault(node.id, end)):
                return f"{node.id} has not applied its log"
            rows: Any = view.execute("RAFT", "SETTINGS", _DURABLE_PUBSUB)
            value, source = rows[0][b"value"].decode(), rows[0][b"source"]
            if (value == "yes") == self._is_wanted:
                continue
            if source == b"config" and not self._is_explicit:
                say("Durable Pub/Sub was turned off earlier; --durable-pubsub turns it on")
                return ""
            if source == b"run time" and not self._has_reset:
                earlier = f"an earlier `CONFIG SET {_DURABLE_PUBSUB} {value}`"
                if not self._is_chosen:
                    state = "off" if self._is_wanted else "on"
                    say(f"Durable Pub/Sub is {state} because of {earlier}")
                    return ""
                client.execute("RAFT", "CONFIG", "RESET", _DURABLE_PUBSUB)
                self._has_reset = True
                say(f"--{'' if self._is_wanted else 'no-'}{_DURABLE_PUBSUB} undoes {earlier}")
            return f"{node.id} has not applied the setting"
        return ""
