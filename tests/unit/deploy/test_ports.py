import socket

import pytest

from raftkv.deploy.ports import NoPortsError, are_free, claim_block
from tests.support.free_ports import free_port


@pytest.fixture
def base():
    """A block of three ports whose last can be locked: no earlier connection lingers there."""
    first = free_port(60)
    base, lock = claim_block(range(first, first + 58), (0, 1), lock_offset=2)
    lock.close()
    return base


def claim(base):
    return claim_block([base], (0, 1), lock_offset=2)[1]


def test_a_block_is_reserved_before_anybody_listens(base):
    with claim(base):
        assert are_free([base, base + 1])
        with pytest.raises(NoPortsError, match=f"between {base} and {base + 1}"):
            claim(base)
    claim(base).close()


def test_a_block_with_a_taken_port_is_refused_and_left_unlocked(base):
    with socket.create_server(("127.0.0.1", base + 1)), pytest.raises(NoPortsError):
        claim(base)
    claim(base).close()
