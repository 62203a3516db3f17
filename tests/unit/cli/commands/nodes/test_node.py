from __future__ import annotations

import json
from pathlib import Path

import pytest

from raftkv.cli.profile import read_profile
from raftkv.config.loader import load_config
from raftkv.storage.disk import RealDisk
from raftkv.storage.identity import Identity, save_identity
from tests.support.cli.runner import Run
from tests.support.free_ports import free_base_port


@pytest.fixture(autouse=True)
def _empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def test_init_writes_configs_that_load(run: Run) -> None:
    result = run("init", "--nodes", "5", "--dir", "made", "--base-port", "9001")
    assert result.exit_code == 0
    assert "wrote made/node5.toml" in result.stdout
    config = load_config("made/node5.toml").config
    assert (config.node.id, config.listen.client) == ("n5", "127.0.0.1:9005")
    assert Path("data/peer.secret").stat().st_mode & 0o077 == 0


@pytest.mark.parametrize("place", [[], ["--hosts", "a.example,b.example", "--no-tls"]])
@pytest.mark.parametrize(
    ("words", "routing"), [([], "proxy"), (["--routing", "redirect"], "redirect")]
)
def test_init_writes_proxy_routing_unless_asked_otherwise(run, place, words, routing):
    assert run("init", "--dir", "made", *place, *words).exit_code == 0
    assert load_config("made/node2.toml").config.writes.on_follower == routing


@pytest.mark.parametrize(
    ("place", "path"),
    [
        ([], "node2.toml"),
        (["--hosts", "a.example,b.example", "--no-tls"], "node2.toml"),
        (["--hosts", "a.example,b.example", "--tls"], "n2/node.toml"),
    ],
)
def test_init_writes_standalone_mode_and_durable_pubsub_on_request(run, place, path):
    assert run("init", "--dir", "made", "--standalone", *place).exit_code == 0
    assert load_config(f"made/{path}").config.clients.redis_mode == "standalone"
    assert "durable_pubsub" not in Path("made", path).read_text()
    assert run("init", "--dir", "made", "--force", "--durable-pubsub", *place).exit_code == 0
    assert load_config(f"made/{path}").config.notifications.durable_pubsub
    assert run("init", "--dir", "made", "--force", "--no-durable-pubsub", *place).exit_code == 0
    assert load_config(f"made/{path}").config.notifications.durable_pubsub is False


@pytest.mark.parametrize("tls", [[], ["--no-tls"]])
def test_init_gives_gateways_a_profile_and_a_password_of_their_own(run, tls):
    init = ("init", "--hosts", "a.example,b.example", "--dir", "new-cluster", *tls)
    assert "new-cluster/gateway on each application machine" in run(*init).stdout
    own, operator = (read_profile(f"new-cluster/{name}.toml") for name in ("gateway", "profile"))
    assert (own.nodes, own.cacert, own.user) == (operator.nodes, operator.cacert, "gateway")
    file = Path(own.password_file)
    password = file.read_text()
    assert password != Path(operator.password_file).read_text()
    assert file.stat().st_mode & 0o777 == 0o600
    assert "/gateway-password" in Path("new-cluster/.gitignore").read_text().split()
    assert run(*init, "--force").exit_code == 0
    assert file.read_text() == password


@pytest.mark.parametrize("command", ["init", "up"])
def test_standalone_mode_cannot_redirect(run, command):
    result = run(command, "--standalone", "--routing", "redirect")
    assert result.exit_code == 2
    assert "--routing proxy" in result.stderr


def test_init_overwrites_nothing_unless_forced(run: Run) -> None:
    run("init", "--dir", "made")
    result = run("init", "--dir", "made")
    assert result.exit_code == 2
    assert "made/node1.toml: exists" in result.stderr
    assert run("init", "--dir", "made", "--force").exit_code == 0


def test_init_warns_where_old_data_would_be_used(run: Run) -> None:
    run("init", "--dir", "made")
    Path("data/n2").mkdir()
    Path("data/n2/identity").write_bytes(b"anything")
    result = run("init", "--dir", "other")
    assert result.exit_code == 0
    assert result.stderr == "warning: data/n2 holds data of an earlier node, which would be used\n"


def test_a_node_is_not_started_as_new_from_the_wrong_directory(run: Run) -> None:
    run("init", "--dir", "made")
    Path("made/data/n1").mkdir(parents=True)
    Path("made/data/n1/identity").write_bytes(b"anything")
    result = run("start", "--config", "made/node1.toml")
    assert result.exit_code == 2
    assert "cd made && raftkv start --config node1.toml" in result.stderr
    assert not Path("data/n1").exists()


def start_without_a_file(run, *words):
    """Run `start` on a port of this test, in case it is not refused."""
    return run("start", "--set", f"listen.client=127.0.0.1:{free_base_port(1)}", *words)


def test_start_without_a_file_is_refused_beside_config_files(run):
    run("init", "--dir", ".")
    result = start_without_a_file(run)
    assert result.exit_code == 2
    assert "raftkv start --config node1.toml" in result.stderr
    assert not Path("raftkv-data").exists()


@pytest.mark.parametrize(
    ("words", "variables"),
    [
        (["--set", "node.data_dir=data/n1"], {}),
        (["--set", "members=[]"], {}),
        ([], {"RAFTKV_NODE_ID": "n1"}),
        ([], {"RAFTKV_MEMBERS": "[]"}),
    ],
)
def test_part_of_a_members_settings_starts_no_single_node(run, monkeypatch, words, variables):
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    result = start_without_a_file(run, *words)
    assert result.exit_code == 2
    assert "--config: is missing" in result.stderr
    assert "listen.peer: is missing" in result.stderr
    assert not list(Path().iterdir())


def test_start_without_a_file_leaves_a_members_directory_alone(run):
    port = free_base_port(1)
    directory = Path(f"raftkv-data/single-{port}")
    save_identity(RealDisk(str(directory)), Identity(cluster_id="", node_id="n2", disk_id="0" * 32))
    before = sorted(Path().rglob("*"))
    result = run("start", "--set", f"listen.client=127.0.0.1:{port}")
    assert result.exit_code == 2
    assert "belongs to the cluster member n2" in result.stderr
    assert sorted(Path().rglob("*")) == before


def bad_config() -> str:
    Path("bad.toml").write_text("[node]\nid = 5\n[timings]\nheartbeat_ms = 1\n")
    return "bad.toml"


@pytest.mark.parametrize("words", [["start", "--config"], ["config", "check"], ["config", "show"]])
def test_a_bad_config_shows_every_problem_and_exits_2(run: Run, words: list[str]) -> None:
    result = run(*words, bad_config())
    assert result.exit_code == 2
    assert result.stdout == ""
    for path in ("node.id", "timings", "listen.client", "members"):
        assert f"  {path}" in result.stderr
    assert "problems in the config:" in result.stderr


def test_a_missing_file_exits_2(run: Run) -> None:
    result = run("start", "--config", "none.toml")
    assert result.exit_code == 2
    assert "none.toml: cannot be read" in result.stderr


def test_check_accepts_good_files(run: Run) -> None:
    run("init", "--dir", "made")
    result = run("config", "check", "made/node1.toml", "made/node2.toml")
    assert result.exit_code == 0
    assert result.stdout == "made/node1.toml: ok\nmade/node2.toml: ok\n"
    result = run("config", "check", "made/node1.toml", bad_config())
    assert result.exit_code == 2
    assert "made/node1.toml: ok" in result.stdout
    assert "bad.toml: node.id" in result.stderr


def test_show_tells_where_a_value_comes_from(run: Run) -> None:
    run("init", "--dir", "made")
    arguments = ["config", "show", "made/node1.toml", "--set", "timing.heartbeat_ms=60"]
    shown = json.loads(run(*arguments, "--json").stdout)
    assert shown["timing.heartbeat_ms"] == {"value": 60, "origin": "flag --set"}
    assert shown["node.id"] == {"value": "n1", "origin": "file made/node1.toml"}
    assert shown["limits.clients_max"]["origin"] == "default"
    assert shown["members"]["value"][0]["id"] == "n1"
    lines = run(*arguments).stdout.splitlines()
    assert [line.split()[:2] for line in lines if line.startswith("timing.heartbeat_ms")] == [
        ["timing.heartbeat_ms", "60"]
    ]


def test_show_without_a_file_is_the_table_of_settings(run: Run) -> None:
    result = run("config", "show")
    assert result.exit_code == 0
    assert "node.id" in result.stdout
    assert "(required)" in result.stdout
    assert (
        json.loads(run("config", "show", "--json").stdout)["timing.heartbeat_ms"]["default"] == 50
    )


def test_files_for_several_machines_say_where_they_belong(run: Run) -> None:
    told = run("init", "--hosts", "a.example,b.example", "--no-tls", "--dir", "new")
    assert "new/n2 on b.example" in told.stdout
    checked = run("config", "check", "new/node1.toml")
    assert checked.exit_code == 0
    assert "a node cannot start here: security.peer_secret_file: /etc/raftkv" in checked.stderr
    assert "ok" not in checked.stdout
    strict = run("config", "check", "--strict", "new/node1.toml")
    assert (strict.exit_code, strict.stdout) == (2, "")
    assert "peer.secret cannot be read" in strict.stderr


def test_check_reads_the_certificates_that_are_here(run: Run) -> None:
    run("init", "--dir", "made")
    run("certs")
    words = ["config", "check", "made/node1.toml", "--set", "listen.client_tls=127.0.0.1:7301"]
    words += ["--set", "tls.cert_file=certs/node1.pem", "--set"]
    assert run(*words, "tls.key_file=certs/node1-key.pem").exit_code == 0
    absent = run(*words, "tls.key_file=none.pem")
    assert absent.exit_code == 0
    assert "a node cannot start here: tls.key_file: none.pem is missing" in absent.stderr
    assert "ok" not in absent.stdout
    other = run(*words, "tls.key_file=certs/node2-key.pem")
    assert other.exit_code == 2
    assert "certs/node2-key.pem is not the key of the certificate in" in other.stderr


def test_check_says_that_other_machines_need_a_password(run: Run) -> None:
    assert run("init", "--nodes", "1", "--dir", ".").exit_code == 0
    exposed = ("config", "check", "node1.toml", "--set", "listen.client=0.0.0.0:7001")
    lenient, strict = run(*exposed), run(*exposed, "--strict")
    assert (lenient.exit_code, strict.exit_code, strict.stdout) == (0, 2, "")
    assert all("refuses clients from other machines" in one.stderr for one in (lenient, strict))
    # The cluster that it joins may have a password in its log.
    pinned = run(*exposed, "--strict", "--set", f"node.cluster_id={'c' * 32}")
    assert (pinned.exit_code, "unless the cluster has a password" in pinned.stderr) == (0, True)
    opened = run(*exposed, "--strict", "--set", "security.protected_mode=false")
    assert (opened.exit_code, opened.stderr) == (0, "")
