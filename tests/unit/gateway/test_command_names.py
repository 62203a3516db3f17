"""What the gateway knows without the command table agrees with it."""

import pytest

from raftkv.gateway import routing
from raftkv.gateway.resume.command_names import BLOCKING, READING, logged_name, may_block
from raftkv.kv.catalog import cluster_version
from raftkv.kv.catalog.table import ROWS

pytestmark = pytest.mark.pure


def test_the_blocking_commands_are_those_of_the_table():
    assert {row.name.encode() for row in ROWS if "blocking" in row.flags} == BLOCKING
    assert all(may_block([name.lower(), b"key"]) for name in BLOCKING)
    assert not [name for name in BLOCKING if b"|" in name]


def test_the_reading_commands_are_those_of_the_table():
    readonly = {row.name.partition("|")[0].encode() for row in ROWS if "readonly" in row.flags}
    assert readonly - {b"LOLWUT"} == READING - {b"EXEC", b"WATCH"}


def test_the_cluster_version_is_that_of_the_catalogue():
    assert routing.OLDEST_SERVED == cluster_version.OLDEST_SERVED


def test_only_known_names_are_logged():
    assert logged_name([b"client", b"reply", b"off"]) == "CLIENT REPLY"
    assert logged_name([b"secret\xff"]) == "a newer command"
