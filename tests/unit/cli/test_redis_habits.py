"""What a user of redis-cli types or pipes in works."""

from __future__ import annotations

import io

import pytest

from raftkv.cli import terminal
from raftkv.cli.shell.script_lines import read_lines
from tests.support.cli.runner import Run, run_command
from tests.support.client.fake_cluster import FakeCluster

SCRIPT = "# ada's keys\nSET k 'é 😀'\n\nGET k"


class Trickle(io.BytesIO):
    def read1(self, size: int = -1) -> bytes:
        return super().read1(1)


@pytest.mark.parametrize("line_end", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be"])
def test_scripts_are_read_in_common_encodings_and_line_endings(encoding: str, line_end: str):
    data = ("\ufeff" + SCRIPT).replace("\n", line_end).encode(encoding)
    for stream in (io.BytesIO(data), Trickle(data)):
        assert [line.strip() for line in read_lines(stream) if line.strip()] == [
            line for line in SCRIPT.split("\n") if line
        ]


@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be", "utf-32"])
def test_a_script_in_another_wide_encoding_is_not_run(run: Run, encoding: str) -> None:
    result = run("cli", stdin=SCRIPT.encode(encoding))
    assert (result.exit_code, result.stdout) == (1, "")
    assert "save the file as UTF-8" in result.stderr


def test_a_script_from_windows_or_an_old_mac_runs(run: Run) -> None:
    result = run("cli", stdin=SCRIPT.replace("\n", "\r").encode("utf-16"))
    assert (result.exit_code, result.stdout) == (0, "OK\né 😀\n")


def test_binary_values_and_quoted_carriage_returns_are_kept(run: Run) -> None:
    result = run("cli", stdin=b'SET k "a\rb\xff"\nAPPEND k "\r"\nGET k\n')
    assert result.stdout_bytes.startswith(b"OK\n5\na\rb\xff")


def test_a_line_is_yielded_before_the_next_is_read() -> None:
    stream = Trickle(b"PING\nPING\n")
    assert (next(read_lines(stream)), stream.tell()) == ("PING", 5)


def test_a_line_cut_within_a_character_is_not_run(run: Run) -> None:
    result = run("cli", stdin="SET a 1\nSET a 23".encode("utf-16")[:-1])
    assert (result.exit_code, result.stdout) == (1, "OK\n")
    assert "not valid UTF-16" in result.stderr


def test_any_redis_command_is_a_subcommand(run: Run) -> None:
    assert run("SET", "k", "-inf").stdout == "OK\n"
    assert run("--json", "GET", "k").stdout == '"-inf"\n'
    assert run("delex", "k", "IFNE", "-1").stdout == "1\n"


@pytest.mark.parametrize(
    ("words", "advice"),
    [
        ("hgetal h", "Did you mean 'hgetall'?"),
        ("stop", "Did you mean 'down'?"),
        ("frobnicate", "`raftkv help` lists the commands"),
        ("FLUSHALL", "write `raftkv exec FLUSHALL`"),
        ("subscribe c", "subscribe with redis-py or redis-cli"),
        ("help nonsense", "No such command 'nonsense'"),
        ("get k --port 1 --nodes 127.0.0.1:2", "either --nodes, or --host and --port"),
        ("get k --host 127.0.0.1:1", "use --nodes for HOST:PORT"),
        ("get k -n redis://secret@127.0.0.1:1", "a lone word before @"),
        ("flushall --yes -n valkey://:secret@127.0.0.1:1?db=3", "must not select database 3"),
        ("get k -n valkey://:secret@127.0.0.1:1/16", "database must be from 0 to 15"),
    ],
)
def test_a_mistake_gets_advice(run: Run, words: str, advice: str) -> None:
    result = run(*words.split())
    assert result.exit_code in (1, 2)
    assert advice in result.stderr
    assert "secret" not in result.stderr


def test_host_and_port_override_the_environment(cluster: FakeCluster) -> None:
    host, port = cluster.addresses[0].split(":")
    for words in (
        f"-p {port} set k v",
        f"set k v --port {port}",
        f"--host {host} -p {port} SET k v",
    ):
        assert run_command(words.split(), env={"RAFTKV_NODES": "127.0.0.1:1"}).stdout == "OK\n"


def test_host_and_port_after_a_command_of_exec_are_its_arguments(cluster: FakeCluster) -> None:
    port = cluster.addresses[0].split(":")[1]
    for value in ("--port", "--host=db"):
        assert run_command(["exec", "--port", port, "SET", "k", value]).stdout == "OK\n"
        assert run_command(["GET", "k", "--port", port]).stdout == f"{value}\n"


def test_an_unknown_parameter_of_a_url_gets_a_warning(run: Run, cluster: FakeCluster) -> None:
    result = run("set", "k", "v", "-n", f"valkey://{cluster.addresses[0]}?protocol=3")
    assert result.stdout == "OK\n"
    assert "'protocol' is ignored" in result.stderr


def test_help_describes_cli_and_redis_commands(run: Run) -> None:
    assert run("help").stdout == run("--help").stdout
    assert run("help", "member", "add").stdout == run("member", "add", "--help").stdout
    assert run("help", "hset").stdout.startswith("HSET key field value")


def test_the_host_option_of_redis_cli_works_before_the_command(cluster: FakeCluster) -> None:
    host, port = cluster.addresses[0].split(":")
    for words in (f"-h {host} -p {port} set k v", f"-p {port} --json -h {host} SET k v"):
        assert "OK" in run_command(words.split(), env={"RAFTKV_NODES": "127.0.0.1:1"}).stdout


@pytest.mark.parametrize("words", ["-h", "-h get", "get -h", "exec -h", "hset -h", "member add -h"])
def test_a_lone_h_asks_for_help(run: Run, words: str) -> None:
    result = run(*words.split())
    assert (result.exit_code, result.stdout[:6]) == (0, "Usage:")


@pytest.mark.parametrize(
    "words",
    ["get k -h db", "health -h db", "member list -h db", "set k -h", "set k -hello", "set k -nope",
     "SADD k v -h db", "exec SET k -h", "lock name df -h"],
)  # fmt: skip
def test_a_word_that_resembles_an_option_is_never_a_silent_success(run: Run, words: str) -> None:
    result = run(*words.split())
    assert (result.exit_code, result.stdout) == (2, "")


@pytest.mark.parametrize(
    ("command", "value"),
    [
        *(("exec SET k", one) for one in ("-flushall", "-@admin", "-hset", "-nope", "--x", "-")),
        *(("SET k", one) for one in ("-flushall", "-@admin")),
        *(("set k", one) for one in ("-inf", "-1h", "-5min")),
        ("setrange k 0", "-then"),
    ],
)
def test_words_with_a_hyphen_reach_the_server(
    run: Run, cluster: FakeCluster, command: str, value: str
) -> None:
    for options in ([], ["-n", cluster.addresses[0]], [f"-n{cluster.addresses[0]}", "--json"]):
        run("del", "k")
        assert run(*command.split(), value, *options).exit_code == 0
        assert run("get", "k").stdout == f"{value}\n"


@pytest.mark.parametrize("command", ["scan", "keys", "range"])
def test_a_key_is_one_line_on_a_terminal(
    run: Run, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    run("set", "a\nb", "v")
    assert run(command).stdout == "a\nb\n"
    monkeypatch.setattr(terminal, "is_terminal", lambda: True)
    assert run(command).stdout == "a\\x0ab\n"
