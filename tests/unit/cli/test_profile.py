"""The profile file: how it is read, where it is found, and who gets its password."""

from __future__ import annotations

import os
from pathlib import Path
from types import SimpleNamespace

import click
import pytest

from raftkv.cli import profile
from raftkv.cli.commands.local import up_down
from raftkv.cli.commands.local.local_cluster import ClusterDirectory, LocalMember
from raftkv.cli.options import NODES_DEFAULT, Access, Target, target_options
from raftkv.deploy.processes import ProcessRecord, identity_of, save_record
from raftkv.errors import ConfigError
from tests.support.cli.runner import run_command
from tests.support.client.fake_cluster import FakeCluster

TEXT = 'nodes = ["a:1", "b:1"]\ncacert = "ca.pem"\nuser = "ops"\npassword_file = "password"\n'
LOCAL = tuple(NODES_DEFAULT.split(","))


@pytest.fixture(autouse=True)
def saved(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The profile of a user whose home is a temporary directory."""
    for name in list(os.environ):
        if name.startswith(("RAFTKV_", "XDG_")):
            monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr(profile, "SYSTEM_PATH", tmp_path / "system.toml")
    path = tmp_path / ".config" / "raftkv" / "profile.toml"
    path.parent.mkdir(parents=True)
    path.write_text(TEXT)
    path.with_name("password").write_text("saved\n")
    return path


def target_of(*words: str) -> Target:
    """Return what a command with these options would connect to."""
    command = click.command()(target_options(lambda target: target))
    return command.main(list(words), standalone_mode=False)


def point_at(cluster: FakeCluster, saved: Path) -> None:
    """Make `cluster` the default, and stop the test before it could write anywhere else."""
    saved.write_text(f"nodes = {cluster.addresses}")
    assert target_of().addresses == tuple(cluster.addresses)


def test_the_profile_gives_nodes_ca_and_login(saved: Path) -> None:
    target = target_of()
    assert (target.addresses, target.source) == (("a:1", "b:1"), str(saved))
    cacert = str(saved.resolve().with_name("ca.pem"))
    assert target.access == Access(cacert=cacert, user="ops", password="saved")


def test_profiles_are_tried_in_order(saved: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    for name in ("system", "variable", "option"):
        (tmp_path / f"{name}.toml").write_text(f'nodes = "{name}:1"')
    assert target_of().addresses == ("a:1", "b:1")
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "empty"))
    assert target_of().addresses == ("system:1",)
    monkeypatch.setenv("RAFTKV_PROFILE", str(tmp_path / "variable.toml"))
    assert target_of().addresses == ("variable:1",)
    assert target_of("--profile", str(tmp_path / "option.toml")).addresses == ("option:1",)
    assert target_of("--profile", "none").addresses == LOCAL


def test_options_override_variables_which_override_the_profile(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("RAFTKV_CACERT", "variable.pem")
    monkeypatch.setenv("RAFTKV_PASSWORD", "typed")
    assert target_of().access == Access(cacert="variable.pem", user="ops", password="typed")
    assert target_of("--cacert", "option.pem").access.cacert == "option.pem"


@pytest.mark.parametrize("words", [("-n", "c:1"), ("-n", "a:1,c:1"), ("--port", "1")])
@pytest.mark.parametrize("by_variable", [False, True])
def test_other_nodes_get_nothing_of_the_profile(
    words: tuple[str, ...], by_variable: bool, saved: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    if by_variable:
        monkeypatch.setenv("RAFTKV_PROFILE", str(saved))
    target = target_of(*words)
    assert target.access == Access()
    assert str(saved) in target.unused_profile


def test_the_login_applies_to_listed_nodes_or_with_an_explicit_profile(saved: Path) -> None:
    assert target_of("-n", "B:1").access.password == "saved"
    assert target_of("-n", "c:1", "--profile", str(saved)).access.password == "saved"


def test_a_forgotten_variable_does_not_redirect_a_typed_profile(
    saved: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("RAFTKV_NODES", "c:1")
    assert target_of().access == Access()
    with pytest.raises(click.UsageError, match="RAFTKV_NODES names c:1"):
        target_of("--profile", str(saved))


def test_the_password_and_the_key_are_not_mixed_with_others(
    saved: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(click.UsageError, match="--user needs --password-file"):
        target_of("--user", "ada")
    saved.write_text(TEXT + 'cert = "ops.pem"\nkey = "ops-key.pem"\n')
    assert target_of("--cert", "ada.pem").access.key is None
    monkeypatch.setenv("RAFTKV_PASSWORD", "of default")
    assert target_of("-n", "a:1").access.user is None


def test_a_broken_profile_stops_only_commands_that_need_it(saved: Path) -> None:
    saved.write_text("nodes = ")
    assert target_of("-n", "c:1").addresses == ("c:1",)
    with pytest.raises(click.UsageError, match="not valid TOML"):
        target_of()


def test_the_cluster_of_up_comes_first_while_it_runs(saved: Path, tmp_path: Path) -> None:
    node = LocalMember("n1", tmp_path / "node1.toml", LOCAL[0], ())
    up_down._set_profile_aside(ClusterDirectory(tmp_path, [node]))
    save_record(node.pid_file, ProcessRecord(os.getpid(), identity_of(os.getpid())))
    assert (target_of().addresses, target_of().access) == (LOCAL, Access())
    assert target_of("--profile", str(saved)).addresses == ("a:1", "b:1")
    save_record(node.pid_file, ProcessRecord(os.getpid(), "an earlier process"))
    assert target_of().addresses == ("a:1", "b:1")


def test_a_pinned_profile_does_not_yield_to_the_cluster_of_up(saved: Path, tmp_path: Path) -> None:
    profile.prefer_local_cluster(tmp_path)
    save_record(tmp_path / "n1.pid", ProcessRecord(os.getpid(), identity_of(os.getpid())))
    assert target_of().bypassed_profile == str(saved)
    saved.write_text(f'{TEXT}cluster_id = "{"AB" * 16}"\n')
    with pytest.raises(click.ClickException, match="two clusters could be meant"):
        target_of()
    assert target_of("-n", "a:1").cluster_id == "ab" * 16
    assert target_of("--profile", "none").cluster_id is None


def test_a_pin_is_not_dropped_silently(saved, capsys):
    saved.write_text(f'{TEXT}cluster_id = "{"ab" * 16}"\n')
    assert target_of("-n", "other:1").cluster_id is None
    assert "its pin does not apply" in capsys.readouterr().err


def test_up_writes_nothing_without_a_profile(saved: Path, tmp_path: Path) -> None:
    saved.unlink()
    assert profile.prefer_local_cluster(tmp_path) is None
    assert not (tmp_path / ".local").exists()


def test_an_empty_option_does_not_select_the_default_profile() -> None:
    with pytest.raises(click.UsageError, match="--profile must name a file"):
        target_of("--profile", "")


def test_flushall_in_a_script_refuses_a_profile_that_nobody_named(
    cluster: FakeCluster, saved: Path
) -> None:
    point_at(cluster, saved)
    cluster.keys[b"a"] = b"1"
    refused = run_command(["flushall", "--yes"])
    assert (refused.exit_code, cluster.executed) == (2, [])
    assert f"--profile {saved}" in refused.stderr
    assert run_command(["flushall", "--yes", "--profile", str(saved)]).stdout == "OK\n"


def test_flushall_names_the_cluster_when_it_asks(
    cluster: FakeCluster, saved: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    point_at(cluster, saved)
    monkeypatch.setattr(
        "raftkv.cli.target.sys", SimpleNamespace(stdin=SimpleNamespace(isatty=lambda: True))
    )
    asked = run_command(["flushall"], input="n\n")
    assert f"at {', '.join(cluster.addresses)} ({saved})?" in asked.stderr
    assert (asked.exit_code, cluster.executed) == (1, [])


@pytest.mark.parametrize("words", ["import -", "bench --requests 1", "restore - --keys *"])
def test_bulk_writes_mention_a_profile_that_nobody_named(
    words: str, cluster: FakeCluster, saved: Path
) -> None:
    point_at(cluster, saved)
    warning = f"writing to the cluster of the profile {saved}"
    assert warning in run_command(words.split(), input="").stderr
    assert warning not in run_command([*words.split(), "--profile", str(saved)], input="").stderr


@pytest.mark.parametrize(
    "words", ["restore - --dir new", "restore - --config none", "export --data-dir ."]
)
def test_work_on_files_needs_no_profile(
    words: str, saved: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    expected = run_command([*words.split(), "--profile", "none"]).stderr
    saved.with_name("password").unlink()
    assert run_command(words.split()).stderr == expected


def test_the_option_works_before_the_command(cluster: FakeCluster, tmp_path: Path) -> None:
    path = tmp_path / "other.toml"
    path.write_text(f"nodes = {cluster.addresses}")
    assert run_command(["--profile", str(path), "set", "a", "1"]).exit_code == 0
    assert cluster.keys == {b"a": b"1"}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("line_end", ["\r\n", "\r"])
def test_files_of_other_editors_are_read(saved: Path, encoding: str, line_end: str) -> None:
    expected = profile.read_profile(saved)
    saved.write_bytes(TEXT.replace("\n", line_end).encode(encoding))
    assert profile.read_profile(saved) == expected


@pytest.mark.parametrize(
    ("content", "problem"),
    [
        (b"", "nodes is required"),
        ('nodes =\u00a0"a:1"'.encode(), "line 1.*no-break spaces"),
        (b"nodes = []", "at least one node"),
        (b"nodes = [7001]", "list of addresses"),
        (b'nodes = "a"', "'a' is not host:port"),
        (b'nodes = "redis://:hunter2@a:1"', "holds no password"),
        (b'nodes = "a:1"\npassword = "hunter2"', "holds no password"),
        (b'nodes = "a:1"\npassword-file = "p"', "unknown key 'password-file'; .* password_file"),
        (b'nodes = "a:1"\ntls = "no"', "true or false, got 'no'"),
        (b'nodes = "a:1"\ncacert = 1', "cacert must be a name"),
        (b'nodes = "a:1"\nkey = "k"', "key needs cert"),
        (b'nodes = "a:1"\nuser = "j\xfcrgen"', "line 2 is not UTF-8"),
        ('nodes = "a:1"'.encode("utf-16-le"), "save the file as UTF-8"),
        pytest.param(b"#" * 70_000, "larger than", id="large"),
    ],
)
def test_a_bad_profile_names_its_problem(saved: Path, content: bytes, problem: str) -> None:
    saved.write_bytes(content)
    with pytest.raises(ConfigError, match=f"{saved}: .*{problem}") as raised:
        profile.read_profile(saved)
    assert "hunter2" not in str(raised.value)


def test_a_profile_that_anyone_can_change_is_refused(saved: Path) -> None:
    saved.chmod(0o666)
    with pytest.raises(ConfigError, match="chmod o-w"):
        profile.read_profile(saved)
