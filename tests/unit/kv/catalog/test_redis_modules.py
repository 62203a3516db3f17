"""A module's command gets the error for an unknown command, followed by the reason."""

import pytest

from tests.support.cluster.wire import encode
from tests.support.differential.oracles import Oracle
from tests.support.server.harness import Node

HINT = "(raftkv has no modules)"
IN_SCRIPT = "ERR Unknown Redis command called from script"


@pytest.mark.parametrize(
    "name",
    ["ft._list", "BF.ADD", "CF.ADD", "CMS.INFO", "TOPK.ADD", "TDIGEST.ADD", "Ts.Add"],
)
def test_the_reason_is_given_alone_in_scripts_and_in_transactions(name):
    client = Node().client()
    error = f"ERR unknown command '{name}', with args beginning with: 'k' {HINT}"
    assert client.ask(f"{name} k") == error
    assert client.ask(f"KV ONCE 1 1 1 {name} k") == error
    assert client.ask(f"EVAL return(redis.pcall('{name}','k')) 0") == f"{IN_SCRIPT} {HINT}"
    assert client.ask("MULTI") == b"OK"
    assert client.ask(f"{name} k") == error
    assert client.ask("EXEC").startswith("EXECABORT")


def test_every_vector_set_command_gets_the_reason(oracles):
    names = oracles(Oracle.REDIS_8).call("COMMAND", "LIST", "FILTERBY", "MODULE", "vectorset")
    client = Node().client()
    assert {client.ask(encode(name)).partition("with: ")[2] for name in names} == {HINT}


@pytest.mark.parametrize("name", ["JSON", "VADDX", "example.com"])
def test_other_unknown_commands_get_no_reason(name):
    client = Node().client()
    assert client.ask(name).endswith("beginning with: ")
    assert client.ask(f"EVAL return(redis.pcall('{name}')) 0") == IN_SCRIPT


def test_acl_check_cmd_does_not_know_the_command_of_a_module():
    assert "Invalid command" in Node().client().ask("EVAL redis.acl_check_cmd('BF.ADD','k') 0")
