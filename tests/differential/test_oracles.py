"""Each command is compared with a server that has it."""

import pytest

from tests.support.differential.oracles import SHARED, Oracle, oracle_of


@pytest.mark.parametrize(
    ("line", "oracle"),
    [
        ("set k v", Oracle.REDIS_7_0),
        ("set k v ifeq w", Oracle.REDIS_8),
        ("waitaof 0 0 0", Oracle.REDIS_7_4),
        ("httl k fields 1 f", Oracle.REDIS_7_4),
        ("delex k", Oracle.REDIS_8),
    ],
)
def test_the_oldest_server_with_the_command_and_its_options_is_chosen(line, oracle):
    assert oracle_of(SHARED[line.split()[0]], line.encode().split()) is oracle


def test_a_version_that_redis_has_not_reached_means_valkey():
    assert oracle_of(SHARED["get"]._replace(since="9.0.0")) is Oracle.VALKEY


@pytest.mark.parametrize("oracle", Oracle)
def test_each_server_has_the_expected_version(pair_of, oracle):
    pair = pair_of(oracle)
    assert b"_version:%d.%d." % oracle.value in pair.redis.call(b"INFO", b"server")
    assert pair.check(b"INCR", b"k") == 1
