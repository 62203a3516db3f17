"""The URL of a server to import from is read like that of a node."""

from __future__ import annotations

import pytest

from raftkv.cli.terminal import echo_warning
from raftkv.migrate.redis_source import RedisAddress, parse_address
from tests.support.cli.runner import Run


def test_valkey_urls_and_a_db_parameter_are_parsed(capsys: pytest.CaptureFixture[str]) -> None:
    assert parse_address("valkey://:p,w@a?db=20&protocol=3", echo_warning) == RedisAddress(
        "a:6379", "", "p,w", 20
    )
    assert "'protocol' is ignored" in capsys.readouterr().err
    assert parse_address("valkeys://a:1/?ssl_ca_certs=ca", echo_warning).files == {"cacert": "ca"}


def test_the_password_of_a_user_may_be_in_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("REDISCLI_AUTH", "pw")
    assert parse_address("redis://ann@a:1", echo_warning) == RedisAddress("a:1", "ann", "pw", None)


@pytest.mark.parametrize(
    ("url", "problem"),
    [
        ("redis://secret@127.0.0.1:1", "is a user name"),
        ("keydb://:secret@127.0.0.1:1", "is neither host:port nor redis://"),
        ("redis:/:secret@127.0.0.1:1", "redis://"),
        (" redis://:secret@127.0.0.1:1", "redis://"),
        ("valkey://:secret@127.0.0.1:1", "Connection refused"),
    ],
)
def test_an_error_does_not_show_the_password(run: Run, url: str, problem: str) -> None:
    result = run("import", url)
    assert result.exit_code != 0
    assert problem in result.stderr
    assert "secret" not in result.stderr
