"""What a user of redis-py writes either works, or fails with what to write instead."""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from raftkv import AsyncClient, Client, CommandError, DefiniteError
from raftkv.client import collection_commands as c
from raftkv.client import commands as b
from raftkv.client.calls import Call

Connect = Callable[..., Any]
NOWHERE = "127.0.0.1:1"
MOMENT = datetime(2100, 1, 1, tzinfo=UTC)


SENT = [
    (c.build_hset("k", "f", ""), "HSET k f "),
    (c.build_hset("k", 0, 0), "HSET k 0 0"),
    (c.build_hset("k", mapping={"f": 1}), "HSET k f 1"),
    (b.build_mget(["a", "b"], "c"), "MGET a b c"),
    (b.build_mget(key for key in "ab"), "MGET a b"),
    (b.build_mget(b"ab"), "MGET ab"),
    (c.build_hmget("k", ("f", "g")), "HMGET k f g"),
    (c.build_smismember("k", [1]), "SMISMEMBER k 1"),
    (c.build_sunion({"a": 1}.keys()), "SUNION a"),
    (c.build_blpop(["a", "b"], timeout_s=1), "BLPOP a b 1.000"),
    (b.build_set("k", "v", ex=timedelta(days=1)), "SET k v EX 86400"),
    (b.build_set("k", "v", px=timedelta(seconds=1.5)), "SET k v PX 1500"),
    (b.build_getex("k", exat=MOMENT), "GETEX k EXAT 4102444800"),
    (b.build_setex("k", timedelta(minutes=1), "v"), "SETEX k 60 v"),
    (b.build_psetex("k", timedelta(seconds=1), "v"), "PSETEX k 1000 v"),
    (b.build_expire("k", timedelta(milliseconds=200)), "EXPIRE k 1"),
    (b.build_pexpire("k", timedelta(seconds=-1)), "PEXPIRE k -1000"),
    (b.build_expireat("k", MOMENT), "EXPIREAT k 4102444800"),
    (b.build_pexpireat("k", MOMENT.astimezone().replace(tzinfo=None)), "PEXPIREAT k 4102444800000"),
    (b.build_execute_command("CONFIG GET", "a b"), "CONFIG GET a b"),
]


@pytest.mark.parametrize(("call", "sent"), SENT, ids=[sent for _, sent in SENT])
def test_redis_py_style_arguments_build_the_right_command(call: Call[Any], sent: str) -> None:
    assert b" ".join(call.request.arguments).decode() == sent


@pytest.mark.parametrize(
    ("call", "advice"),
    [
        (lambda it: it.hset("k", "f"), "write hset(key, field, value)"),
        (lambda it: it.hset("k", {"f": 1}, 2), "either a mapping, or a field and a value"),
        (lambda it: it.get(name="k"), "the signature is get(key)"),
        (lambda it: it.set("k", "v", get=True), "call set_get()"),
        (
            lambda it: it.blpop("k", timeout=1),
            "'timeout'; the signature is blpop(*keys, timeout_s)",
        ),
        (lambda it: it.zrange("k", 0, 1, withscores=True), "always returns the scores"),
        (lambda it: it.delete(["a"]), "unpack several arguments with *"),
        (lambda it: it.lock("k", timeout=1), "write ttl_s="),
        (lambda it: it.pipeline().get(name="k"), "the signature is get(key)"),
    ],
)
def test_a_wrong_call_says_what_to_write(connect: Connect, call: Any, advice: str) -> None:
    with pytest.raises(TypeError, match=re.escape(advice)):
        call(connect(NOWHERE))


@pytest.mark.parametrize(
    "build",
    [
        lambda: b.build_expireat("k", timedelta(hours=1)),
        lambda: b.build_pexpireat("k", timedelta(hours=1)),
        lambda: b.build_set("k", "v", exat=timedelta(hours=1)),
        lambda: b.build_getex("k", pxat=timedelta(hours=1)),
        lambda: b.build_expire("k", MOMENT),
        lambda: b.build_set("k", "v", ex=MOMENT),
    ],
)
def test_a_duration_and_a_point_in_time_are_not_confused(build: Any) -> None:
    with pytest.raises(TypeError, match="must be an integer or a"):
        build()


def test_a_redis_py_option_set_to_none_keeps_the_default(address: str) -> None:
    with Client.from_url(f"redis://{address}", socket_timeout=None, max_connections=None) as client:
        assert client.get("missing") is None


@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_redis_py_options_work_in_from_url_and_get_a_hint_in_the_constructor(kind: Any) -> None:
    client = kind.from_url(f"redis://{NOWHERE}", decode_responses=True, socket_timeout=3)
    assert (type(client), client.decode, client.deadline_s) == (kind, True, 3)
    with pytest.raises(TypeError, match=r'write Client\("redis://HOST:PORT/DB"\)'):
        kind(host="a", port=1)
    with pytest.raises(TypeError, match="write decode="):
        kind(NOWHERE, decode_responses=True)


@pytest.mark.parametrize(
    ("call", "advice"),
    [
        (lambda it: it.zrevrange, "write execute('ZREVRANGE', ...)"),
        (lambda it: it.config_get, "write execute('CONFIG', 'GET', ...)"),
        (lambda it: it.eval_ro, "write execute('EVAL_RO', ...)"),
        (lambda it: it.json, "write execute('JSON.GET', ...)"),
        (lambda it: it.pipeline().json_set, "write command('JSON.SET', ...)"),
        (lambda it: it.pubsub, "subscribe with redis-py"),
        (lambda it: it.pipeline().multi, "pipeline(transaction=True)"),
        (lambda it: it.pipeline().xdel, "write command('XDEL', ...)"),
        (lambda it: it.get_ready, "has no attribute 'get_ready'$"),
    ],
)
def test_a_missing_method_says_what_to_write(connect: Connect, call: Any, advice: str) -> None:
    with pytest.raises(AttributeError, match=re.escape(advice).replace(r"\$", "$")):
        call(connect(NOWHERE))


@pytest.mark.parametrize(
    "words", ["SUBSCRIBE a", "psubscribe *", "UNSUBSCRIBE", "client reply off"]
)
def test_a_command_without_a_reply_is_not_sent(connect: Connect, words: str) -> None:
    with pytest.raises(DefiniteError, match="is not supported here"):
        connect(NOWHERE).execute(*words.split())


def test_a_pipeline_may_be_a_transaction(connect: Connect, address: str) -> None:
    client = connect(address, exactly_once=True)
    client.flushall()
    pipeline = client.pipeline(transaction=True)
    assert pipeline.set("n", 1).incr("n").execute() == [True, 2]
    with pytest.raises(CommandError):
        pipeline.incr("n").command("NONSENSE").execute()
    refusal, value = pipeline.lpop("n").get("n").execute(raise_on_error=False)
    assert (refusal.code, value) == ("WRONGTYPE", b"2")


def test_a_pipeline_is_emptied_when_its_block_ends() -> None:
    with Client(NOWHERE) as client, client.pipeline() as pipeline:
        assert len(pipeline.get("k")) == 1
    assert len(pipeline) == 0


@pytest.mark.parametrize("url", ["redis://{}?db=3", "valkey://{}/3", "redis://{}/3?db=3"])
def test_the_database_of_a_url_counts(connect: Connect, address: str, url: str) -> None:
    connect(address).flushall()
    connect(url.format(address)).set("k", "v")
    assert connect(f"redis://{address}/3").get("k") == b"v"
    assert connect(address).get("k") is None


def test_a_selected_database_outlasts_its_connection(connect: Connect, address: str) -> None:
    client, other = connect(address, keep_state=True), connect(address)
    other.flushall()
    for words, value_in_0 in ((("SELECT", 3), None), (("RESET",), b"v")):
        client.execute(*words)
        client.execute("QUIT")
        client.within(30).get("k")  # A read survives the closed connection.
        client.set("k", "v")
        assert other.get("k") == value_in_0


def test_a_login_outlasts_its_connection(connect: Connect, address: str) -> None:
    client = connect(address, keep_state=True)
    client.execute("ACL", "SETUSER", "ann", "on", ">pw", "+@all", "~*")
    for words, user in ((("AUTH", "ann", "pw"), b"ann"), (("RESET",), b"default")):
        client.execute(*words)
        client.execute("QUIT")
        client.within(30).get("k")
        assert client.execute("ACL", "WHOAMI") == user


def test_an_unknown_parameter_of_a_url_gets_a_warning() -> None:
    with pytest.warns(UserWarning, match="'pasword' is ignored") as caught:
        Client(f"redis://{NOWHERE}?pasword=secret").close()
    (warning,) = caught
    assert warning.filename == __file__
    assert "secret" not in str(warning.message)
