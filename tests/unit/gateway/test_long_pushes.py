"""Links that get long frames of messages, which may or may not be equal."""

import random
from types import SimpleNamespace

import pytest

from raftkv.gateway.resume.long_pushes import LONG_BYTES_MIN, LongPushes
from raftkv.gateway.resume.node_link import NodeLink
from raftkv.resp.gateway_frames import POSITION, PUSHES, encode_frame
from raftkv.transport.shared_parts import SharedParts
from tests.support.server.harness import FakeTransport

pytestmark = pytest.mark.pure

BODY = random.Random(1).randbytes(2 * LONG_BYTES_MIN)


@pytest.fixture
def known():
    return LongPushes(SharedParts())


def link_of(known):
    """Return a link, and the list of the frames that it has passed on."""
    link, frames = NodeLink(), []
    link.connection_made(FakeTransport())
    owner = SimpleNamespace(frame_received=lambda *frame: frames.append(frame))
    link.serve(owner, SimpleNamespace(long_pushes=known, note_growth=int))
    return link, frames


@pytest.mark.parametrize("seed", range(10))
def test_each_link_passes_on_its_own_frames_however_little_they_differ(known, seed):
    chance, links = random.Random(seed), []
    bodies = [BODY, BODY + b"x", b"short"]
    bodies += [BODY[:at] + b"other" + BODY[at + 5 :] for at in (0, 70_000, len(BODY) - 5)]
    for _ in range(6):
        sent = [(chance.choice((PUSHES, PUSHES, POSITION)), 0, one) for one in bodies * 2]
        chance.shuffle(sent)
        links.append((*link_of(known), sent, bytearray().join(encode_frame(*one) for one in sent)))
    while links:
        link, frames, sent, data = one = chance.choice(links)
        size = chance.choice((1, 11, 5000, 65_536, 200_000))
        link.data_received(bytes(data[:size]))
        del data[:size]
        if not data:
            assert frames == sent
            assert not link.held_bytes()
            links.remove(one)
    assert not known.shared._holders


def test_links_share_the_frame_that_one_has_completed(known):
    links, frame = [link_of(known) for _ in range(4)], encode_frame(PUSHES, 0, BODY)
    for link, _ in links:
        link.data_received(frame[:100_000])
    links[0][0].data_received(frame[100_000:])
    for link, _ in links[1:]:
        link.data_received(frame[100_000:-1])
    assert sum(link.held_bytes() for link, _ in links) <= len(BODY)
    links.pop()[0].abort()
    for link, frames in links[1:]:
        link.data_received(frame[-1:])
        assert frames[0][2] is links[0][1][0][2]
    assert not known.shared._holders


def test_frames_are_kept_in_bounded_number_and_only_while_more_arrive(known):
    for number in range(100):
        known.keep(b"%d" % number)
    assert 0 < len(known.bodies) < 100
    for _ in range(10):
        known.sweep()
    assert not known.bodies
