"""Every reason why a command cannot use a node, each with its remedy. No I/O."""

from __future__ import annotations

import enum
import errno
import socket
from typing import NamedTuple

from raftkv.health.facts import busy_absence
from raftkv.resp.busy_probe import Busy, decode_busy_reply


class Cause(enum.Enum):
    """Why a node gave no status. The name in lower case is the `cause` of JSON output.

    Attributes:
        role: What `raftkv status` shows instead of the node's role.
        text: What happened.
        remedy: What to do about it.
    """

    UNKNOWN_HOST = (
        "down",
        "the host name does not resolve",
        "Check its spelling, and this machine's DNS.",
    )
    REFUSED = (
        "down",
        "connection refused",
        "The node is stopped, is still loading its data, or has another port. On its machine, "
        "see `systemctl status raftkv`.",
    )
    UNREACHABLE = (
        "down",
        "the machine cannot be reached",
        "Check the address, that the machine is on, and that no firewall drops the port.",
    )
    NO_REPLY = (
        "down",
        "the port is open, but no reply came in time",
        "The process is paused or overloaded, or its disk hangs. On its machine, see "
        "`journalctl -u raftkv`.",
    )
    BUSY = ("busy", "busy with one command", "`raftkv busy` shows it.")
    RECOVERING = (
        "loading",
        "the node is loading its data",
        "Wait; a restart would begin the loading again.",
    )
    HTTP_PORT = (
        "unknown",
        "this port speaks HTTP, like a node's admin port",
        "Give --nodes the client port (listen.client), by default 200 lower.",
    )
    OTHER_PORT = (
        "unknown",
        "this port does not speak the Redis protocol",
        "If it is a node's peer port, give --nodes the client port (listen.client), by default "
        "100 lower.",
    )
    OTHER_SERVER = (
        "unknown",
        "this server is not a raftkv node",
        "Check the host and the port.",
    )
    OTHER_NODE = (
        "down",
        "another node answers at its address",
        "Correct the address with `raftkv member move`.",
    )
    OTHER_CLUSTER = (
        "foreign",
        "not a node of the pinned cluster",
        "Check the addresses. After a restore or a recovery, run `raftkv pin --replace FILE`.",
    )
    NOT_JOINED = (
        "waiting",
        "the node has not joined a cluster yet",
        "Start the members that have the data. If they run, or none is left, see this node's log.",
    )
    TLS_REQUIRED = (
        "unknown",
        "this port requires TLS",
        "Give --cacert FILE, or --tls if the system trusts the cluster's CA.",
    )
    NO_TLS = (
        "unknown",
        "this port does not use TLS",
        "Give --nodes the TLS port (listen.client_tls), or leave out --tls, --cacert, --cert and "
        "rediss://.",
    )
    UNKNOWN_CA = (
        "unknown",
        "the node's certificate is not signed by a trusted CA",
        "Give the cluster's CA certificate with --cacert FILE.",
    )
    WRONG_HOST_NAME = (
        "unknown",
        "the node's certificate is for another host name",
        "Give --nodes the name in the certificate, or issue one for this name with `raftkv certs`.",
    )
    CERTIFICATE_EXPIRED = (
        "unknown",
        "the node's certificate, or its CA's, has expired",
        "Renew it with `raftkv certs`. If it should be valid, check this machine's clock.",
    )
    CERTIFICATE_NOT_YET_VALID = (
        "unknown",
        "the node's certificate is not valid yet",
        "Check the clocks of this machine and of the one that issued it.",
    )
    BAD_CERTIFICATE = (
        "unknown",
        "the node's certificate is not acceptable",
        "Issue a new one with `raftkv certs`.",
    )
    CLIENT_CERTIFICATE_REQUIRED = (
        "unknown",
        "this port requires a client certificate",
        "Give --cert FILE and --key FILE. Peer ports require one too, so check that this is the "
        "client port.",
    )
    CLIENT_CERTIFICATE_REFUSED = (
        "unknown",
        "this port does not accept the client certificate",
        "--cert must be signed by the cluster's CA and not expired, and this must be the client "
        "port. The node's log has the reason.",
    )
    NO_PASSWORD = (
        "unknown",
        "a password is required",
        "Give --password-file FILE, with --user NAME unless the user is `default`.",
    )
    PROTECTED_MODE = (
        "unknown",
        "the cluster has no password, so it refuses other machines",
        "Set one with `raftkv acl reset` on a node's machine. To let everybody in, set "
        "security.protected_mode = false on every node.",
    )
    WRONG_PASSWORD = (
        "unknown",
        "the password is wrong, or the user is unknown or disabled",
        "Check --user and --password-file, or RAFTKV_PASSWORD. If no user can log in, run "
        "`raftkv acl reset` on a node's machine.",
    )
    NO_PERMISSION = (
        "unknown",
        "the user lacks a permission",
        "Give another --user, or have an administrator grant it with ACL SETUSER.",
    )
    SLOW_LOGIN = (
        "unknown",
        "the node runs, but did not complete the login in time",
        "It waits for a leader, or is overloaded. Try again, or raise --deadline.",
    )
    TOO_MANY_CLIENTS = (
        "unknown",
        "the node takes no more connections",
        "Close idle clients, or raise the limit on clients.",
    )
    OTHER = ("unknown", "the node gave no status", "On its machine, see `journalctl -u raftkv`.")

    def __init__(self, role: str, text: str, remedy: str) -> None:
        self.role = role
        self.text = text
        self.remedy = remedy


class ProbeFailure(NamedTuple):
    """A cause, with the words of the system or the node if they add anything."""

    cause: Cause
    detail: str = ""
    busy: Busy | None = None

    @property
    def text(self) -> str:
        if self.busy is not None:
            return busy_absence(self.busy).text
        return f"{self.cause.text} ({self.detail})" if self.detail else self.cause.text


_UNTRUSTED = "the server's certificate is not trusted: "
# Parts of OpenSSL's messages.
_VERIFY_MESSAGES = {
    "name mismatch": Cause.WRONG_HOST_NAME,
    "address mismatch": Cause.WRONG_HOST_NAME,
    "has expired": Cause.CERTIFICATE_EXPIRED,
    "not yet valid": Cause.CERTIFICATE_NOT_YET_VALID,
    "issuer certificate": Cause.UNKNOWN_CA,
    "signed certificate": Cause.UNKNOWN_CA,
    "first certificate": Cause.UNKNOWN_CA,
    "signature failure": Cause.UNKNOWN_CA,
}


def of_connection_error(error: OSError) -> ProbeFailure | None:
    """Classify a failure to connect; None if the port is open and may speak another protocol."""
    text = error.strerror or str(error)
    if isinstance(error, socket.gaierror):
        return ProbeFailure(Cause.UNKNOWN_HOST)
    if "resolving" in text or "idna" in text or "label" in text:
        return ProbeFailure(Cause.UNKNOWN_HOST, text)
    if isinstance(error, ConnectionRefusedError):
        return ProbeFailure(Cause.REFUSED)
    if text.startswith(_UNTRUSTED):
        known = (cause for part, cause in _VERIFY_MESSAGES.items() if part in text)
        cause = next(known, None)
        return (
            ProbeFailure(cause)
            if cause
            else ProbeFailure(Cause.BAD_CERTIFICATE, text[len(_UNTRUSTED) :])
        )
    if isinstance(error, ConnectionError) or "handshake" in text:
        return None
    if isinstance(error, TimeoutError):
        return ProbeFailure(Cause.UNREACHABLE, "timed out")
    if error.errno in (errno.EMFILE, errno.ENFILE):
        return ProbeFailure(Cause.OTHER, text)
    return ProbeFailure(Cause.UNREACHABLE, text.lower())


def of_first_bytes(data: bytes) -> ProbeFailure | None:
    """Classify the start of the reply to a PING; None if it is in the Redis protocol."""
    if busy := decode_busy_reply(data):
        return ProbeFailure(Cause.BUSY, busy=busy)
    if data.startswith(b"HTTP/"):
        return ProbeFailure(Cause.RECOVERING if b'"recovering:' in data else Cause.HTTP_PORT)
    return None if data[:1] in (b"+", b"-", b"$") else ProbeFailure(Cause.OTHER_PORT)


def of_error_reply(text: str) -> ProbeFailure:
    """Classify a node's error reply to a login or to a request for its status."""
    code, _, rest = text.partition(" ")
    if code == "NOAUTH":
        return ProbeFailure(Cause.NO_PASSWORD)
    if code == "DENIED":
        return ProbeFailure(Cause.PROTECTED_MODE)
    if code == "WRONGPASS":
        return ProbeFailure(Cause.WRONG_PASSWORD)
    if "invalid username-password pair" in text:
        return ProbeFailure(Cause.WRONG_PASSWORD, "as far as a node without a leader knows")
    if code == "NOPERM":
        return ProbeFailure(Cause.NO_PERMISSION, rest.removeprefix("this user has no permissions "))
    if code == "LOADING":
        return ProbeFailure(Cause.RECOVERING)
    if "max number of clients" in text:
        return ProbeFailure(Cause.TOO_MANY_CLIENTS, rest)
    if "unknown command" in text:
        return ProbeFailure(Cause.OTHER_SERVER)
    return ProbeFailure(Cause.OTHER, text)
