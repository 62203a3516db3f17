"""Each command is compared with a server that has it."""

import pytest

from tests.support.differential.oracles import Oracle


@pytest.mark.parametrize("oracle", Oracle)
def test_each_server_has_the_expected_version(pair_of, oracle):
    pair = pair_of(oracle)
    assert b"_version:%d.%d." % oracle.value in pair.redis.call(b"INFO", b"server")
    assert pair.check(b"INCR", b"k") == 1
