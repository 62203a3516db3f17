"""The handshake, both sides in memory: every refusal, and every way to cheat."""

from __future__ import annotations

import dataclasses
import hashlib
import hmac
import re
import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.encoding.framing import encode_frame
from raftkv.transport import handshake
from raftkv.transport.frames import FrameDecoder
from raftkv.transport.handshake import (
    HANDSHAKE_BODY_BYTES_MAX,
    KIND_CHALLENGE,
    KIND_HELLO,
    KIND_REFUSED,
    PROOF_SIZE,
    PROTOCOL_VERSION,
    Handshake,
    HandshakeState,
    LocalHello,
    LocalIdentity,
    RefusalReason,
    Side,
)
from raftkv.types import NodeId
from tests.support.planted import assert_catches
from tests.support.repo import ROOT

SECRET = b"0123456789abcdef0123456789abcdef"
CLUSTER = "c" * 32
HELLO = LocalHello(
    cluster_id=CLUSTER, disk_id="d" * 32, term=7, last_index=1 << 40, founding=False, admitted=True
)
# As in the golden files.
RECORDED = dataclasses.replace(
    HELLO,
    refusal_ms=100,
    cluster_version=3,
    version="0.2.0",
    client_tls="a.example:7301",
    is_tls_only=True,
)
DIALER_NONCE = b"\x01" * 32
ACCEPTOR_NONCE = b"\x02" * 32


def identity(
    node_id: str,
    *,
    secret: bytes = SECRET,
    members: str = "n1 n2 n3",
    hello: LocalHello = HELLO,
    incarnation: bytes | None = None,
) -> LocalIdentity:
    return LocalIdentity(
        node_id=NodeId(node_id),
        secret=secret,
        incarnation=incarnation or hashlib.sha256(node_id.encode()).digest()[:16],
        hello=lambda: hello,
        is_member=lambda peer: peer in members.split(),
    )


def dialer(local: LocalIdentity | None = None, *, target: str = "n1") -> Handshake:
    return Handshake(local or identity("n2"), DIALER_NONCE, target=NodeId(target))


def acceptor(local: LocalIdentity | None = None, *, nonce: bytes = ACCEPTOR_NONCE) -> Handshake:
    return Handshake(local or identity("n1"), nonce, target=None)


def split(data: bytes) -> list[tuple[int, bytes]]:
    decoder = FrameDecoder(HANDSHAKE_BODY_BYTES_MAX)
    frames = decoder.feed(data)
    assert not decoder.broken
    assert decoder.held_bytes == 0
    return frames


class Conversation:
    """Carries frames to and fro until nobody has anything to say.

    `tamper` may change one frame on its way: it gets its number and the frame.
    """

    def __init__(self, dialing: Handshake, accepting: Handshake, tamper=None) -> None:
        self.frames: list[tuple[Side, int, bytes]] = []
        waiting = [(Side.DIALER, frame) for frame in split(dialing.start())]
        while waiting:
            sender, (kind, body) = waiting.pop(0)
            if tamper is not None:
                kind, body = tamper(len(self.frames), kind, body)
            self.frames.append((sender, kind, body))
            receiver = accepting if sender is Side.DIALER else dialing
            if receiver.state is HandshakeState.REFUSED:
                continue
            answer = receiver.receive(kind, body)
            if receiver.state is HandshakeState.PROVEN:
                answer = receiver.admit()
            waiting += [(receiver.side, frame) for frame in split(answer)]


def test_two_members_establish_a_link() -> None:
    dialing, accepting = dialer(), acceptor()
    conversation = Conversation(dialing, accepting)
    assert [kind for _, kind, _ in conversation.frames] == [
        KIND_CHALLENGE,
        KIND_CHALLENGE,
        KIND_HELLO,
        KIND_HELLO,
    ]
    assert dialing.state is accepting.state is HandshakeState.ESTABLISHED
    assert dialing.peer is not None
    assert accepting.peer is not None
    assert (dialing.peer.node_id, accepting.peer.node_id) == ("n1", "n2")
    for peer in (dialing.peer, accepting.peer):
        assert peer.cluster_id == CLUSTER
        assert peer.hello._asdict() == {
            name: value
            for name, value in dataclasses.asdict(HELLO).items()
            if name
            not in (
                "cluster_id",
                "required_cluster_version",
                "client_tls",
                "is_tls_only",
                "address_token",
            )
        }
    assert dialing.peer.incarnation == identity("n1").incarnation


@pytest.mark.parametrize("founding", [False, True])
@pytest.mark.parametrize("admitted", [False, True])
def test_flags_arrive(founding: bool, admitted: bool) -> None:
    hello = dataclasses.replace(HELLO, founding=founding, admitted=admitted)
    accepting = acceptor()
    Conversation(dialer(identity("n2", hello=hello)), accepting)
    assert accepting.peer is not None
    assert accepting.peer.hello.founding is founding
    assert accepting.peer.hello.admitted is admitted


@pytest.mark.parametrize(
    ("ours", "theirs", "accepted"),
    [
        ("", "", True),
        ("", CLUSTER, True),
        (CLUSTER, "", True),
        (CLUSTER, CLUSTER, True),
        (CLUSTER, "e" * 32, False),
    ],
)
def test_cluster_ids_differ_only_where_both_are_known(
    ours: str, theirs: str, accepted: bool
) -> None:
    accepting = acceptor(identity("n1", hello=dataclasses.replace(HELLO, cluster_id=ours)))
    Conversation(
        dialer(identity("n2", hello=dataclasses.replace(HELLO, cluster_id=theirs))), accepting
    )
    assert (accepting.state is HandshakeState.ESTABLISHED) is accepted


OTHER_CLUSTER = dataclasses.replace(HELLO, cluster_id="e" * 32)


@pytest.mark.parametrize(
    ("dialing", "accepting", "reason", "proven"),
    [
        (dialer(identity("n2", secret=b"x" * 32)), acceptor(), RefusalReason.WRONG_SECRET, False),
        (dialer(identity("n2", secret=b"")), acceptor(), RefusalReason.WRONG_SECRET, False),
        (dialer(identity("n9")), acceptor(), RefusalReason.UNKNOWN_NODE, True),
        (dialer(identity("n1")), acceptor(), RefusalReason.OWN_ID, True),
        (dialer(target="n3"), acceptor(), RefusalReason.WRONG_TARGET, True),
        (
            dialer(identity("n2", hello=OTHER_CLUSTER)),
            acceptor(),
            RefusalReason.OTHER_CLUSTER,
            True,
        ),
    ],
    ids=lambda value: value.name if isinstance(value, RefusalReason) else "",
)
def test_both_sides_agree_on_the_reason_for_a_refusal(
    dialing: Handshake, accepting: Handshake, reason: RefusalReason, proven: bool
) -> None:
    """Both sides end with the same reason, and know how far to trust it."""
    conversation = Conversation(dialing, accepting)
    assert accepting.state is dialing.state is HandshakeState.REFUSED
    assert accepting.refusal is not None
    assert dialing.refusal is not None
    assert accepting.refusal.reason is dialing.refusal.reason is reason
    assert (accepting.refusal.by_peer, dialing.refusal.by_peer) == (False, True)
    assert accepting.refusal.proven is dialing.refusal.proven is proven
    assert str(dialing.refusal) == reason.text
    assert (accepting.peer is not None) is proven
    _, kind, body = conversation.frames[-1]
    assert kind == KIND_REFUSED
    if not proven:
        # Whoever does not know the secret gets no HMAC made with it.
        assert body[-PROOF_SIZE:] == bytes(PROOF_SIZE)


def test_an_already_linked_peer_is_refused_with_proof() -> None:
    dialing, accepting = dialer(), acceptor()
    hello = split(dialing.receive(*split(accepting.receive(*split(dialing.start())[0]))[0]))[0]
    accepting.receive(*hello)
    assert accepting.state is HandshakeState.PROVEN
    dialing.receive(*split(accepting.refuse(RefusalReason.ALREADY_LINKED))[0])
    assert dialing.refusal is not None
    assert dialing.refusal.reason is RefusalReason.ALREADY_LINKED
    assert dialing.refusal.proven


def test_codes_of_reasons_never_change() -> None:
    assert {reason.name: reason.code for reason in RefusalReason} == {
        "VERSION": 1,
        "MALFORMED": 2,
        "WRONG_SECRET": 3,
        "OWN_ID": 4,
        "UNKNOWN_NODE": 5,
        "OTHER_CLUSTER": 6,
        "WRONG_TARGET": 7,
        "WRONG_DIRECTION": 8,
        "ALREADY_LINKED": 9,
        "TOO_OLD": 10,
        "WRONG_CERTIFICATE": 11,
        "OTHER_SKIPS": 12,
        "OTHER_PIN": 13,
        "OTHER_TOKEN": 14,
    }


def test_nothing_about_the_acceptor_leaves_before_a_proof() -> None:
    accepting = acceptor()
    said = accepting.receive(*split(dialer().start())[0])
    for word in (b"n1", CLUSTER.encode(), HELLO.disk_id.encode(), SECRET):
        assert word not in said


def test_the_hello_is_made_at_the_last_moment() -> None:
    terms = iter(range(100, 200))
    local = LocalIdentity(
        node_id=NodeId("n2"),
        secret=SECRET,
        incarnation=bytes(16),
        hello=lambda: dataclasses.replace(HELLO, term=next(terms)),
        is_member=lambda peer: True,
    )
    dialing, accepting = dialer(local), acceptor()
    answer = accepting.receive(*split(dialing.start())[0])
    term_before = next(terms)
    accepting.receive(*split(dialing.receive(*split(answer)[0]))[0])
    assert accepting.peer is not None
    assert accepting.peer.hello.term == term_before + 1


# ---------------------------------------------------------------- cheating


def recorded() -> list[tuple[Side, int, bytes]]:
    return Conversation(dialer(), acceptor()).frames


def test_a_replayed_dialer_fails_on_the_nonce() -> None:
    said = [(kind, body) for side, kind, body in recorded() if side is Side.DIALER]
    fresh = acceptor(nonce=b"\x03" * 32)
    for kind, body in said:
        fresh.receive(kind, body)
    assert fresh.refusal is not None
    assert fresh.refusal.reason is RefusalReason.WRONG_SECRET
    # The same words under the same nonce do pass: it is the nonce that decides.
    careless = acceptor()
    for kind, body in said:
        careless.receive(kind, body)
    assert careless.state is HandshakeState.PROVEN


def test_a_replayed_acceptor_fails_on_the_nonce() -> None:
    said = [(kind, body) for side, kind, body in recorded() if side is Side.ACCEPTOR]
    fresh = Handshake(identity("n2"), b"\x04" * 32, target=NodeId("n1"))
    fresh.start()
    for kind, body in said:
        fresh.receive(kind, body)
    assert fresh.refusal is not None
    assert fresh.refusal.reason is RefusalReason.WRONG_SECRET


def test_a_dialer_refuses_its_own_reflected_handshake() -> None:
    dialing = dialer()
    hello = dialing.receive(*split(dialing.start())[0])
    dialing.receive(*split(hello)[0])
    assert dialing.refusal is not None
    assert dialing.refusal.reason is RefusalReason.WRONG_SECRET
    assert dialing.peer is None


def test_an_acceptors_proof_cannot_be_reused_with_another_node() -> None:
    """A node that accepts n3 does not thereby make a proof that n3 can use elsewhere."""
    first = Conversation(dialer(identity("n3")), acceptor())
    _, kind, body = first.frames[-1]
    accepting = acceptor(identity("n0", members="n0 n1"))
    accepting.receive(*split(dialer().start())[0])
    accepting.receive(kind, body)
    assert accepting.refusal is not None
    assert accepting.refusal.reason is RefusalReason.WRONG_SECRET


def test_every_damaged_byte_ends_the_handshake() -> None:
    """Also one that only tells the other side of newer versions (a downgrade)."""
    for number, (_, _, body) in enumerate(recorded()):
        for position in range(len(body)):

            def tamper(
                at: int, kind: int, body: bytes, number: int = number, position: int = position
            ) -> tuple[int, bytes]:
                if at == number:
                    changed = bytearray(body)
                    changed[position] ^= 1
                    body = bytes(changed)
                return kind, body

            dialing, accepting = dialer(), acceptor()
            Conversation(dialing, accepting, tamper)
            assert dialing.state is HandshakeState.REFUSED, (number, position)
            if number < 3:
                assert accepting.peer is None, (number, position)


@pytest.mark.parametrize("number", range(4))
def test_every_truncation_and_one_byte_more_end_the_handshake(number: int) -> None:
    size = len(recorded()[number][2])
    for length in [*range(size), size + 1]:

        def tamper(at: int, kind: int, body: bytes, length: int = length) -> tuple[int, bytes]:
            return kind, (body + b"\0")[:length] if at == number else body

        dialing = dialer()
        Conversation(dialing, acceptor(), tamper)
        assert dialing.state is HandshakeState.REFUSED, length


def test_an_unproven_refusal_is_not_believed() -> None:
    """Anybody can answer at an address; only a member can say 'you are not a member'."""
    for proof in (bytes(PROOF_SIZE), b"\x07" * PROOF_SIZE):
        for heard_challenge in (False, True):
            dialing = dialer()
            first = dialing.start()
            if heard_challenge:
                dialing.receive(*split(acceptor().receive(*split(first)[0]))[0])
            code = RefusalReason.UNKNOWN_NODE.code
            dialing.receive(KIND_REFUSED, struct.pack("<B3x32s", code, proof))
            assert dialing.refusal is not None
            assert dialing.refusal.reason is RefusalReason.UNKNOWN_NODE
            assert dialing.refusal.by_peer
            assert not dialing.refusal.proven


def test_a_refusal_with_another_reason_is_not_believed() -> None:
    def tamper(at: int, kind: int, body: bytes) -> tuple[int, bytes]:
        if kind == KIND_REFUSED:
            body = bytes((RefusalReason.UNKNOWN_NODE.code,)) + body[1:]
        return kind, body

    dialing = dialer(identity("n2", hello=OTHER_CLUSTER))
    Conversation(dialing, acceptor(), tamper)
    assert dialing.refusal is not None
    assert dialing.refusal.reason is RefusalReason.UNKNOWN_NODE
    assert not dialing.refusal.proven


@pytest.mark.parametrize("make", [dialer, acceptor])
@pytest.mark.parametrize(
    ("version_min", "version_max", "reason"),
    [
        (1, 2, RefusalReason.TOO_OLD),
        (3, 5, RefusalReason.TOO_OLD),
        (3, 6, None),
        (6, 9, None),
        (7, 9, RefusalReason.VERSION),
    ],
)
def test_a_challenge_must_offer_this_version(make, version_min, version_max, reason) -> None:
    side = make()
    body = struct.pack("<12sHH32s", b"raftkv-peer\0", version_min, version_max, bytes(32))
    ((kind, _),) = split(side.receive(KIND_CHALLENGE, body))
    assert (kind == KIND_REFUSED) is (reason is not None)
    # Unproven, so that it cannot stop the peer, whatever that takes the code for.
    assert side.refusal == (reason and (reason, False, False, ""))


def test_another_protocol_is_malformed() -> None:
    accepting = acceptor()
    accepting.receive(KIND_CHALLENGE, struct.pack("<12sHH32s", b"other", 1, 1, DIALER_NONCE))
    assert accepting.refusal is not None
    assert accepting.refusal.reason is RefusalReason.MALFORMED


def proven_hello(accepting: Handshake, said: bytes) -> None:
    """Send a hello of any content with a proof made independently from the documentation."""
    own = struct.pack("<12sHH32s", b"raftkv-peer\0", 6, 6, DIALER_NONCE)
    _, theirs = split(accepting.receive(KIND_CHALLENGE, own))[0]
    text = b"raftkv-peer\0hello dialer\0" + b"".join(
        hashlib.sha256(part).digest() for part in (own, theirs, said)
    )
    accepting.receive(KIND_HELLO, said + hmac.new(SECRET, text, "sha256").digest())


def names(*values: bytes) -> bytes:
    return b"".join(bytes((len(value),)) + value for value in values)


FIXED = struct.pack("<HBxQQ16s", 6, 2, 7, 9, bytes(16))
TAIL = struct.pack("<IH", 100, 8) + names(b"0.7.0", b"")


def test_a_hello_made_from_the_documentation_passes() -> None:
    accepting = acceptor()
    proven_hello(accepting, FIXED + names(b"n2", b"n1", CLUSTER.encode(), b"d") + TAIL)
    assert accepting.state is HandshakeState.PROVEN
    assert accepting.peer is not None
    assert accepting.peer.hello == ("d", 7, 9, False, True, 100, 8, "0.7.0", False, (), False)


@pytest.mark.parametrize(
    "said",
    [
        b"",
        FIXED,
        FIXED[:-1],
        FIXED + names(b"n2", b"n1", b""),
        FIXED + names(b"n2", b"n1", b"", b"d"),
        FIXED + names(b"n2", b"n1", b"", b"d") + TAIL + b"\0",
        FIXED + names(b"n2", b"n1", b"", b"d") + TAIL[:-1],
        FIXED + names(b"", b"n1", b"", b"d") + TAIL,
        FIXED + names(b"n2\n", b"n1", b"", b"d") + TAIL,
        FIXED + names(b"n2", b"n1", b"", b"\xff\xfe") + TAIL,
        struct.pack("<H", 5) + FIXED[2:] + names(b"n2", b"n1", b"", b"d") + TAIL,
    ],
)
def test_a_proven_but_malformed_hello_is_refused(said: bytes) -> None:
    accepting = acceptor()
    proven_hello(accepting, said)
    assert accepting.refusal is not None
    assert accepting.refusal.reason is RefusalReason.MALFORMED


@pytest.mark.parametrize("kind", [0, 1, 16, 17, KIND_HELLO, 243, 244, 255])
def test_any_other_first_frame_is_refused(kind: int) -> None:
    for side in (dialer(), acceptor()):
        side.receive(kind, b"x" * 80)
        assert side.refusal is not None
        assert side.refusal.reason is RefusalReason.MALFORMED


def test_a_second_challenge_is_refused() -> None:
    accepting = acceptor()
    challenge = split(dialer().start())[0]
    accepting.receive(*challenge)
    accepting.receive(*challenge)
    assert accepting.refusal is not None
    assert accepting.refusal.reason is RefusalReason.MALFORMED


@given(
    st.lists(
        st.tuples(
            st.sampled_from([KIND_CHALLENGE, KIND_HELLO, KIND_REFUSED, 1, 243, 255]),
            st.binary(max_size=200)
            | st.just(split(dialer().start())[0][1])
            | st.just(recorded()[2][2]),
        ),
        max_size=4,
    )
)
def test_no_frames_complete_the_handshake_without_the_secret(frames: list[tuple[int, bytes]]):
    accepting = acceptor(nonce=b"\x05" * 32)
    for kind, body in frames:
        accepting.receive(kind, body)
        assert accepting.state not in (HandshakeState.PROVEN, HandshakeState.ESTABLISHED)
        assert accepting.peer is None
        if accepting.state is HandshakeState.REFUSED:
            break


def test_handshake_frames_fit_their_limit() -> None:
    longest = "x" * 255
    hello = dataclasses.replace(HELLO, cluster_id=longest, disk_id=longest)
    dialing = dialer(identity(longest, hello=hello), target="n" * 255)
    frames = split(dialing.receive(*split(acceptor().receive(*split(dialing.start())[0]))[0]))
    assert len(frames[0][1]) <= HANDSHAKE_BODY_BYTES_MAX
    assert encode_frame(*frames[0])


# ---------------------------------------------------------------- the page and the bytes

PAGE = (ROOT / "docs/internals/formats/peer-protocol.md").read_text(encoding="utf-8")


def test_the_page_lists_every_reason_with_its_code() -> None:
    listed = dict(re.findall(r"^\| (\d+) \| ([^|]+) \| (?:both|acceptor) \|", PAGE, re.MULTILINE))
    assert listed == {str(reason.code): reason.text for reason in RefusalReason}


def test_the_page_gives_the_limits_and_versions_in_force() -> None:
    assert f"**{HANDSHAKE_BODY_BYTES_MAX} bytes**" in PAGE
    assert f"highest version spoken: {PROTOCOL_VERSION}" in PAGE


def golden(name: str) -> list[str]:
    """What two nodes of 0.7.0 say, for a known secret and known nonces."""
    return (ROOT / "tests/golden" / name).read_text(encoding="ascii").splitlines()[1:]


def said(dials: LocalHello, accepts: LocalHello) -> list[str]:
    pair = dialer(identity("n2", hello=dials)), acceptor(identity("n1", hello=accepts))
    return [f"{side} {encode_frame(*frame).hex()}" for side, *frame in Conversation(*pair).frames]


def test_the_bytes_never_change() -> None:
    lines = golden("peer-handshake-v6.txt")
    assert said(RECORDED, RECORDED) == lines[:4]
    assert said(dataclasses.replace(RECORDED, cluster_id="e" * 32), RECORDED) == lines[4:8]
    assert said(dataclasses.replace(RECORDED, skipped=((7, 2), (300, 5))), RECORDED) == lines[12:]


def test_a_recorded_side_link_is_accepted_with_all_that_its_hello_says() -> None:
    frames = [bytes.fromhex(line.split()[1]) for line in golden("peer-handshake-v6.txt")[8:12]]
    accepting = acceptor(identity("n1", hello=RECORDED))
    assert accepting.receive(*split(frames[0])[0]) == frames[1]
    accepting.receive(*split(frames[2])[0])
    assert accepting.admit() == frames[3]
    peer = accepting.peer
    assert accepting.is_side_link
    assert (peer.client_tls, peer.is_tls_only) == ("a.example:7301", True)
    assert (peer.hello.refusal_ms, peer.hello.cluster_version) == (100, 3)


def test_a_node_below_the_required_cluster_version_is_refused_as_too_old() -> None:
    newer = dataclasses.replace(HELLO, cluster_version=9, required_cluster_version=8)
    dialing, accepting = (
        dialer(identity("n2", hello=dataclasses.replace(HELLO, cluster_version=7))),
        acceptor(identity("n1", hello=newer)),
    )
    Conversation(dialing, accepting)
    assert dialing.refusal is not None
    assert dialing.refusal == (RefusalReason.TOO_OLD, True, True, "")


SKIPS = ((7, 2),)


@pytest.mark.parametrize(
    ("theirs", "links"),
    [
        ({"skipped": SKIPS}, True),
        ({}, False),
        ({"skipped": ((7, 3),)}, False),
        ({"founding": True}, True),
        ({"founding": True, "skipped": ((8, 2),)}, False),
    ],
)
def test_nodes_link_only_if_they_skip_the_same_entries_or_one_is_new(theirs, links):
    dialing = dialer(identity("n2", hello=dataclasses.replace(HELLO, **theirs)))
    accepting = acceptor(identity("n1", hello=dataclasses.replace(HELLO, skipped=SKIPS)))
    Conversation(dialing, accepting)
    if links:
        assert dialing.refusal is None
        assert dialing.peer.hello.skipped == SKIPS
    else:
        assert dialing.refusal == (RefusalReason.OTHER_SKIPS, True, True, "")


def test_a_planted_bug_that_links_despite_other_skips_is_found():
    def check():
        test_nodes_link_only_if_they_skip_the_same_entries_or_one_is_new({}, False)

    assert_catches(check, handshake, "_same_skips", lambda *_: True)


def test_a_certificate_proves_one_node_only() -> None:
    for certified, reason in (("n2 n5", None), ("n3", RefusalReason.WRONG_CERTIFICATE)):
        accepting = acceptor()
        accepting.certified_ids = certified.split()
        dialing = dialer()
        Conversation(dialing, accepting)
        assert (accepting.refusal and accepting.refusal.reason) is reason
        assert (dialing.refusal and dialing.refusal.reason) is reason


def test_an_acceptor_goes_on_with_the_secret_of_the_dialer() -> None:
    new = b"n" * 32
    accepting = acceptor(identity("n1")._replace(secret=new, other_secrets=(b"x" * 32, SECRET)))
    dialing = dialer()
    Conversation(dialing, accepting)
    assert dialing.state is accepting.state is HandshakeState.ESTABLISHED
    assert accepting.secret == SECRET


@pytest.mark.parametrize("founding", [False, True])
@pytest.mark.parametrize("tokens", [("a", ""), ("", "a"), ("a", "b")])
def test_another_copy_is_refused_but_not_as_a_removed_member(tokens, founding) -> None:
    dials, accepts = (
        dataclasses.replace(HELLO, address_token=one * 32, founding=founding) for one in tokens
    )
    dialing = dialer(identity("n2", hello=dials))
    accepting = acceptor(identity("n1", hello=accepts, members="n1"))
    Conversation(dialing, accepting)
    assert dialing.refusal.reason is accepting.refusal.reason is RefusalReason.OTHER_TOKEN


def test_the_bytes_with_an_address_token_never_change() -> None:
    hello = dataclasses.replace(RECORDED, address_token="a" * 32, skipped=((7, 2),))
    assert said(hello, hello) + said(hello, RECORDED) == golden("peer-address-token-v6.txt")
