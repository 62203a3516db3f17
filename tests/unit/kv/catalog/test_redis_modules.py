"""Clients can detect the built-in modules; the commands of others are unknown, with a reason."""

import pytest

from tests.support.cluster.wire import encode
from tests.support.differential.oracles import Oracle
from tests.support.server.harness import Node

HINT = "(raftkv lacks this module)"
IN_SCRIPT = "ERR Unknown Redis command called from script"


@pytest.mark.parametrize(
    "name",
    ["BF.ADD", "CF.ADD", "CMS.INFO", "TOPK.ADD", "TDIGEST.ADD", "Ts.Add"],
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


@pytest.mark.parametrize("name", ["JSON.RESP", "JSON.NUMPOWBY", "FT.ALTER"])
def test_an_omitted_command_is_named(name):
    assert Node().client().ask(f"{name.lower()} k").endswith(f"(raftkv does not support {name})")


def test_the_modules_are_reported():
    client = Node().client()
    assert client.ask("INFO").count(b"# Modules\r\nmodule:name=ReJSON,ver=80000,") == 1
    modules = [(b"ReJSON", 80000), (b"search", 21020)]
    listed = [
        {b"name": name, b"ver": number, b"path": b"", b"args": []} for name, number in modules
    ]
    assert client.ask("HELLO 3")[b"modules"] == client.ask("MODULE LIST") == listed


def test_command_describes_the_json_module():
    client = Node().client_after("HELLO 3")
    names = set(client.ask("COMMAND LIST FILTERBY PATTERN json.*"))
    assert set(client.ask("COMMAND LIST FILTERBY MODULE ReJSON")) == names
    assert set(client.ask("ACL CAT json")) == names - {b"json.debug"}
    assert client.ask("COMMAND DOCS json.set")[b"json.set"][b"module"] == b"ReJSON"
    described = client.ask("COMMAND INFO json.set json.mset json.mget json.debug|memory")
    arities_and_keys = [(one[1], *one[3:6]) for one in described]
    assert arities_and_keys == [(-4, 1, 1, 1), (-4, 1, -1, 3), (-3, 1, -2, 1), (-3, 2, 2, 1)]
