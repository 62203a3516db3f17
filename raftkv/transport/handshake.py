"""How two nodes prove to each other who they are before a link carries anything.

Pure computation: bytes in, bytes out, no socket and no clock; randomness comes
in as arguments. Four frames, the dialer first:

    dialer -> acceptor  challenge   versions spoken, nonce
    acceptor -> dialer  challenge   versions spoken, nonce
    dialer -> acceptor  hello       who I am, whom I want, proof
    acceptor -> dialer  hello       who I am, proof     (or refused)

A proof is an HMAC-SHA256 under the cluster's peer secret over everything said
so far, both nonces and the sender's role. Invariants: nothing about the node
leaves before the acceptor has seen a proof, except to the address that the
node itself dialed; a replayed proof fails on the nonce, a reflected one on the
role; an unproven refusal is never marked as proven.

Who calls: `transport.link`. Layout: docs/reference/peer-protocol.md. Why this
shape: docs/adr/0012-peer-handshake.md.
"""

from __future__ import annotations

import enum
import hashlib
import hmac
import struct
from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import NamedTuple

from raftkv.encoding.framing import encode_frame
from raftkv.engine.ready import PeerHello
from raftkv.types import SKIPPED_ENTRIES_MAX, EntryId, NodeId

# Kinds from 240 on are the link's own and never reach the replica.
KIND_CHALLENGE = 240
KIND_HELLO = 241
KIND_REFUSED = 242

PROTOCOL_VERSION_MIN = 1
PROTOCOL_VERSION_MAX = 5
# From this one on, a peer says what it knows; one that does not is older than any level
# that a cluster has switched to.
_VERSION_WITH_LEVEL = 3
# From this one on, it says where its clients connect with TLS.
_VERSION_WITH_TLS = 4
# From this one on, it accepts a side link; an older peer would give up its link for it.
_VERSION_WITH_SIDE_LINKS = 5
# From this one on, it names the entries that it skips.
_VERSION_WITH_SKIPS = 5

NONCE_SIZE = 32
INCARNATION_SIZE = 16
PROOF_SIZE = 32
# Limit: the longest hello has 1866 bytes: 36, four names of 256 with their lengths,
# what versions 2 to 5 add, and the proof. The rest is room for a later version.
HANDSHAKE_BODY_BYTES_MAX = 2048

_PROTOCOL = b"raftkv-peer\0"
_CHALLENGE = struct.Struct("<12sHH32s")
_HELLO = struct.Struct("<HBxQQ16s")
# What a hello of version 2 adds behind the names.
_HELLO_2 = struct.Struct("<I")
# What one of version 3 adds to that, before the version of the program.
_HELLO_3 = struct.Struct("<H")
# Index and term of each skipped entry end a hello that has their flag.
_SKIPPED = struct.Struct("<QQ")
_REFUSED = struct.Struct("<B3x32s")
_FLAG_FOUNDING = 1
_FLAG_ADMITTED = 2
_FLAG_MISPLACED = 4
_FLAG_TLS_ONLY = 8
_FLAG_SIDE_LINK = 16
_FLAG_SKIPS = 32
_NO_PROOF = bytes(PROOF_SIZE)


class Side(enum.StrEnum):
    """Which end of the connection a node is."""

    DIALER = "dialer"
    ACCEPTOR = "acceptor"


class RefusalReason(enum.Enum):
    """Why a link was refused: the code on the wire and words for people."""

    VERSION = (1, "no common protocol version")
    MALFORMED = (2, "malformed handshake")
    WRONG_SECRET = (3, "wrong secret")
    OWN_ID = (4, "it has the id of the node it talks to")
    UNKNOWN_NODE = (5, "not a member of the cluster")
    OTHER_CLUSTER = (6, "other cluster")
    WRONG_TARGET = (7, "another node answers at this address")
    WRONG_DIRECTION = (8, "the node with the lower id must not dial")
    ALREADY_LINKED = (9, "another process with this id is linked")
    TOO_OLD = (10, "it must be upgraded: the cluster uses what its version does not know")
    WRONG_CERTIFICATE = (11, "its certificate is for another node or cluster")
    OTHER_SKIPS = (12, "the nodes skip different entries: run `raftkv wal skip` for each")

    def __init__(self, code: int, text: str) -> None:
        self.code = code
        self.text = text


_REASONS = {reason.code: reason for reason in RefusalReason}


class Refusal(NamedTuple):
    """One refused link.

    Attributes:
        reason: What was wrong.
        by_peer: The other side refused us; otherwise we refused it.
        proven: The other side had proven that it knows the secret. What an
            unproven one claims (its id, its refusal) is good for a log line
            only and must not stop a node.
    """

    reason: RefusalReason
    by_peer: bool
    proven: bool

    def __str__(self) -> str:
        return self.reason.text


@dataclass(frozen=True, slots=True, kw_only=True)
class LocalHello:
    """What this node says of itself; see `engine.ready.PeerHello`.

    Attributes:
        level_required: What a peer must know at least, 0 before that matters; not sent.
        client_tls: Where clients connect with TLS; empty if nowhere.
        is_tls_only: They can connect in no other way.
    """

    cluster_id: str
    disk_id: str
    term: int
    last_index: int
    founding: bool
    admitted: bool
    refusal_ms: int = 0
    level: int = 0
    level_required: int = 0
    version: str = ""
    misplaced: bool = False
    skipped: tuple[EntryId, ...] = ()
    client_tls: str = ""
    is_tls_only: bool = False


class PeerIdentity(NamedTuple):
    """What the other side said of itself, with its proof checked.

    Attributes:
        incarnation: Random, one for the life of a process.
        client_tls: Where its clients connect with TLS; empty if nowhere, or not said
            (version 3 of the peer protocol and below).
        is_tls_only: They can connect in no other way.
    """

    node_id: NodeId
    cluster_id: str
    incarnation: bytes
    hello: PeerHello
    client_tls: str = ""
    is_tls_only: bool = False


class HandshakeState(enum.Enum):
    """Where a handshake is."""

    EXPECT_CHALLENGE = enum.auto()
    EXPECT_HELLO = enum.auto()
    # Acceptor only: the dialer is who it says; `admit` or `refuse` comes next.
    PROVEN = enum.auto()
    ESTABLISHED = enum.auto()
    REFUSED = enum.auto()


class LocalIdentity(NamedTuple):
    """What stays the same in all handshakes of one process.

    Attributes:
        secret: Shared by all members; empty where only loopback is used.
        other_secrets: What a peer may know instead, while the secret is changed.
        incarnation: 16 random bytes, made when the process starts.
        hello: Asked at the last moment, so that term and index are fresh.
        is_member: Whether a node id may link with this node.
        is_news: Whether another one may after all, since it knows more than this
            node and may be a member that this node missed.
    """

    node_id: NodeId
    secret: bytes
    incarnation: bytes
    hello: Callable[[], LocalHello]
    is_member: Callable[[NodeId], bool]
    is_news: Callable[[PeerHello], bool] = lambda _hello: False
    other_secrets: tuple[bytes, ...] = ()


class Handshake:
    """One side of one handshake.

    Feed received frames to `receive` and send what it returns; stop when
    `state` is ESTABLISHED or REFUSED. Any frame that does not belong here
    refuses the link.

    Attributes:
        state: Where the handshake is.
        claimed_id: The other side's id: for a dialer the node it wants, for an
            acceptor what an unproven hello says; empty before.
        peer: Set once the other side's proof is checked.
        refusal: Set when `state` is REFUSED.
        secret: What is proven here: as a dialer this node begins with its own, as an
            acceptor it takes that of the dialer.
        certified_ids: Whom the other side's certificate proves it to be, where it came
            with one; None where only the secret counts.
        is_side_link: The connection is a side link; an acceptor knows it once `peer` is set.
    """

    def __init__(
        self,
        local: LocalIdentity,
        nonce: bytes,
        *,
        target: NodeId | None,
        version_max: int = PROTOCOL_VERSION_MAX,
        is_side_link: bool = False,
    ) -> None:
        """Prepare one side.

        Args:
            local: Who this node is.
            nonce: 32 bytes nobody can predict, never used before.
            target: The node to reach, for a dialer; None makes an acceptor.
            version_max: Highest version to speak, at most that of this module.
            is_side_link: For a dialer: the connection is to be a side link.
        """
        self.state = HandshakeState.EXPECT_CHALLENGE
        self.side = Side.ACCEPTOR if target is None else Side.DIALER
        self.claimed_id = NodeId("") if target is None else target
        self.peer: PeerIdentity | None = None
        self.refusal: Refusal | None = None
        self.certified_ids: Collection[str] | None = None
        self.secret = local.secret
        self.is_side_link = is_side_link
        self._local = local
        self._target = target
        # An older peer that is refused in the challenge says why itself, and goes on trying.
        has_switched = local.hello().level_required > 0
        self._version_min = _VERSION_WITH_LEVEL if has_switched else PROTOCOL_VERSION_MIN
        if is_side_link:
            self._version_min = _VERSION_WITH_SIDE_LINKS
        self._challenge = _CHALLENGE.pack(_PROTOCOL, self._version_min, version_max, nonce)
        self._version_max = version_max
        self._version = 0
        # Invariant: always made of whole SHA-256 digests, so that no two
        # different conversations have the same transcript.
        self._transcript = b""

    @property
    def allows_side_link(self) -> bool:
        """Whether both sides know side links."""
        return self._version >= _VERSION_WITH_SIDE_LINKS

    def start(self) -> bytes:
        """Return what this side says before it has heard anything."""
        return self._challenge_frame() if self.side is Side.DIALER else b""

    def receive(self, kind: int, body: bytes) -> bytes:
        """Take one frame and return the frames to answer with, perhaps none."""
        if kind == KIND_REFUSED:
            return self._receive_refused(body)
        if kind == KIND_CHALLENGE and self.state is HandshakeState.EXPECT_CHALLENGE:
            return self._receive_challenge(body)
        if kind == KIND_HELLO and self.state is HandshakeState.EXPECT_HELLO:
            return self._receive_hello(body)
        return self.refuse(RefusalReason.MALFORMED)

    def admit(self) -> bytes:
        """Accept a proven dialer; the link carries frames from then on."""
        assert self.state is HandshakeState.PROVEN
        self.state = HandshakeState.ESTABLISHED
        return self._hello_frame(self.claimed_id)

    def refuse(self, reason: RefusalReason) -> bytes:
        """End the handshake from this side and return the frame that says why."""
        proven = self.peer is not None
        self.state = HandshakeState.REFUSED
        self.refusal = Refusal(reason, by_peer=False, proven=proven)
        # Why not always a proof: an unproven peer would get HMACs of this
        # secret for the asking.
        proof = self._refusal_proof(self.side, reason.code) if proven else _NO_PROOF
        return encode_frame(KIND_REFUSED, _REFUSED.pack(reason.code, proof))

    # ------------------------------------------------------------ receiving

    def _receive_challenge(self, body: bytes) -> bytes:
        if len(body) != _CHALLENGE.size:
            return self.refuse(RefusalReason.MALFORMED)
        protocol, version_min, version_max, _nonce = _CHALLENGE.unpack(body)
        if protocol != _PROTOCOL:
            return self.refuse(RefusalReason.MALFORMED)
        version = min(version_max, self._version_max)
        if version < max(version_min, self._version_min):
            return self.refuse(RefusalReason.VERSION)
        self._version = version
        self.state = HandshakeState.EXPECT_HELLO
        if self.side is Side.DIALER:
            self._transcript = _digest(self._challenge) + _digest(body)
            return self._hello_frame(self.claimed_id)
        self._transcript = _digest(body) + _digest(self._challenge)
        return self._challenge_frame()

    def _receive_hello(self, body: bytes) -> bytes:
        said, proof = body[:-PROOF_SIZE], body[-PROOF_SIZE:]
        hello = _decode_hello(said)
        if self.side is Side.ACCEPTOR and hello is not None:
            self.claimed_id = hello.identity.node_id
        other = Side.DIALER if self.side is Side.ACCEPTOR else Side.ACCEPTOR
        if not self._is_proof(proof, other, said):
            return self.refuse(RefusalReason.WRONG_SECRET)
        if hello is None or hello.version != self._version:
            return self.refuse(RefusalReason.MALFORMED)
        self._transcript += _digest(body)
        self.peer = hello.identity
        if self.side is Side.ACCEPTOR:
            self.is_side_link = hello.is_side_link
        reason = self._objection(hello)
        if reason is not None:
            return self.refuse(reason)
        if self.side is Side.DIALER:
            self.state = HandshakeState.ESTABLISHED
        else:
            self.state = HandshakeState.PROVEN
        return b""

    def _objection(self, hello: _Hello) -> RefusalReason | None:
        """Why a node that knows the secret is still not the one to link with."""
        node_id = hello.identity.node_id
        own_id = self._local.node_id
        if self.certified_ids is not None and node_id not in self.certified_ids:
            return RefusalReason.WRONG_CERTIFICATE
        if node_id == own_id:
            return RefusalReason.OWN_ID
        if hello.target != own_id or (self._target is not None and node_id != self._target):
            return RefusalReason.WRONG_TARGET
        own = self._local.hello()
        if hello.identity.hello.level < own.level_required:
            return RefusalReason.TOO_OLD
        own_cluster_id = own.cluster_id
        theirs = hello.identity.cluster_id
        if own_cluster_id and theirs and own_cluster_id != theirs:
            return RefusalReason.OTHER_CLUSTER
        if not _skip_alike(own, hello):
            return RefusalReason.OTHER_SKIPS
        if not self._local.is_member(node_id):
            # One that is news may dial in either direction: its address is not
            # known here.
            known_better = self._local.is_news(hello.identity.hello)
            return None if known_better else RefusalReason.UNKNOWN_NODE
        if self.side is Side.ACCEPTOR and node_id < own_id:
            return RefusalReason.WRONG_DIRECTION
        return None

    def _receive_refused(self, body: bytes) -> bytes:
        reason = RefusalReason.MALFORMED
        proven = False
        if len(body) == _REFUSED.size:
            code, proof = _REFUSED.unpack(body)
            reason = _REASONS.get(code, RefusalReason.MALFORMED)
            other = Side.DIALER if self.side is Side.ACCEPTOR else Side.ACCEPTOR
            # A transcript without hellos would let an old proof stand for a new one.
            proven = len(self._transcript) > 2 * hashlib.sha256().digest_size and (
                hmac.compare_digest(proof, self._refusal_proof(other, code))
            )
        self.state = HandshakeState.REFUSED
        self.refusal = Refusal(reason, by_peer=True, proven=proven)
        return b""

    # ------------------------------------------------------------ sending

    def _challenge_frame(self) -> bytes:
        return encode_frame(KIND_CHALLENGE, self._challenge)

    def _hello_frame(self, target: NodeId) -> bytes:
        said = _encode_hello(self._version, self._local, target, is_side_link=self.is_side_link)
        body = said + self._proof(self.side, said)
        self._transcript += _digest(body)
        return encode_frame(KIND_HELLO, body)

    def _is_proof(self, proof: bytes, side: Side, said: bytes) -> bool:
        """Whether the other side knows the secret; an acceptor goes on with the one it knows."""
        if hmac.compare_digest(proof, self._proof(side, said)):
            return True
        if self.side is Side.ACCEPTOR:
            for other in self._local.other_secrets:
                self.secret = other
                if hmac.compare_digest(proof, self._proof(side, said)):
                    return True
            self.secret = self._local.secret
        return False

    def _proof(self, side: Side, said: bytes) -> bytes:
        return self._mac(b"hello " + side.encode(), _digest(said))

    def _refusal_proof(self, side: Side, code: int) -> bytes:
        return self._mac(b"refusal " + side.encode(), bytes((code,)))

    def _mac(self, label: bytes, end: bytes) -> bytes:
        text = b"".join((_PROTOCOL, label, b"\0", self._transcript, end))
        return hmac.digest(self.secret, text, "sha256")


# ---------------------------------------------------------------- encoding


class _Hello(NamedTuple):
    """A decoded hello whose proof is not looked at here."""

    version: int
    target: NodeId
    identity: PeerIdentity
    is_side_link: bool


def _digest(data: bytes) -> bytes:
    return hashlib.sha256(data).digest()


def _skip_alike(own: LocalHello, hello: _Hello) -> bool:
    """Whether two nodes skip the same entries, or one is new and will adopt the other's list."""
    peer = hello.identity.hello
    if own.skipped == peer.skipped:
        return True
    is_peer_new = peer.founding and not peer.skipped and hello.version >= _VERSION_WITH_SKIPS
    return is_peer_new or (own.founding and not own.skipped)


def _encode_hello(
    version: int, sender: LocalIdentity, target: NodeId, *, is_side_link: bool
) -> bytes:
    local = sender.hello()
    flags = _FLAG_FOUNDING * local.founding | _FLAG_ADMITTED * local.admitted
    flags |= _FLAG_MISPLACED * local.misplaced | _FLAG_SIDE_LINK * is_side_link
    if version >= _VERSION_WITH_TLS:
        flags |= _FLAG_TLS_ONLY * local.is_tls_only
    skipped = local.skipped if version >= _VERSION_WITH_SKIPS else ()
    flags |= _FLAG_SKIPS * bool(skipped)
    parts = [_HELLO.pack(version, flags, local.term, local.last_index, sender.incarnation)]
    for name in (sender.node_id, target, local.cluster_id, local.disk_id):
        encoded = name.encode()
        parts.append(bytes((len(encoded),)) + encoded)
    if version >= 2:
        parts.append(_HELLO_2.pack(local.refusal_ms))
    if version >= _VERSION_WITH_LEVEL:
        program = local.version.encode()
        parts += (_HELLO_3.pack(local.level), bytes((len(program),)), program)
    if version >= _VERSION_WITH_TLS:
        address = local.client_tls.encode()
        parts += (bytes((len(address),)), address)
    parts += (_SKIPPED.pack(*entry) for entry in skipped)
    return b"".join(parts)


def claimed_sender(body: bytes) -> NodeId | None:
    """Return who sent a hello, as it says without proof; None where it is not well formed."""
    hello = _decode_hello(body[:-PROOF_SIZE])
    return None if hello is None else hello.identity.node_id


def _decode_hello(said: bytes) -> _Hello | None:
    """Return what a hello says, or None where it is not well formed."""
    if len(said) < _HELLO.size:
        return None
    version, flags, term, last_index, incarnation = _HELLO.unpack_from(said)
    names: list[str] = []
    position = _HELLO.size
    try:
        for _ in range(4):
            name, position = _text_at(said, position)
            names.append(name)
        refusal_ms = level = 0
        program = client_tls = ""
        if version >= 2:
            (refusal_ms,) = _HELLO_2.unpack_from(said, position)
            position += _HELLO_2.size
        if version >= _VERSION_WITH_LEVEL:
            (level,) = _HELLO_3.unpack_from(said, position)
            program, position = _text_at(said, position + _HELLO_3.size)
        if version >= _VERSION_WITH_TLS:
            client_tls, position = _text_at(said, position)
        skipped: tuple[EntryId, ...] = ()
        if version >= _VERSION_WITH_SKIPS and flags & _FLAG_SKIPS:
            skipped, position = tuple(_SKIPPED.iter_unpack(said[position:])), len(said)
    except (struct.error, ValueError):
        return None
    node_id, target, cluster_id, disk_id = names
    if position != len(said) or not node_id or len(skipped) > SKIPPED_ENTRIES_MAX:
        return None
    hello = PeerHello(
        disk_id=disk_id,
        term=term,
        last_index=last_index,
        founding=bool(flags & _FLAG_FOUNDING),
        admitted=bool(flags & _FLAG_ADMITTED),
        refusal_ms=refusal_ms,
        level=level,
        version=program,
        misplaced=bool(flags & _FLAG_MISPLACED),
        skipped=skipped,
    )
    identity = PeerIdentity(
        NodeId(node_id),
        cluster_id,
        incarnation,
        hello,
        client_tls,
        is_tls_only=version >= _VERSION_WITH_TLS and bool(flags & _FLAG_TLS_ONLY),
    )
    is_side_link = version >= _VERSION_WITH_SIDE_LINKS and bool(flags & _FLAG_SIDE_LINK)
    return _Hello(version, NodeId(target), identity, is_side_link)


def _text_at(said: bytes, position: int) -> tuple[str, int]:
    """Return a text that follows its length, and the position after it.

    Raises:
        ValueError: It is cut off, or nothing that can be shown.
    """
    if position >= len(said):
        raise ValueError("a text is missing")
    end = position + 1 + said[position]
    text = said[position + 1 : end].decode()
    if end > len(said) or not text.isprintable():
        raise ValueError("a text is cut off, or not printable")
    return text, end
