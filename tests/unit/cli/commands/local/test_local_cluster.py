from __future__ import annotations

import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from raftkv.cli.commands.local.local_cluster import (
    ClusterDirectory,
    ClusterDirectoryError,
    InUseError,
    make_cluster,
    open_cluster,
)
from raftkv.cli.commands.local.up_down import exit_meaning
from raftkv.deploy.processes import ProcessRecord, identity_of, save_record
from raftkv.errors import ConfigError
from tests.support.cli.runner import Run
from tests.support.free_ports import free_base_port


@pytest.fixture
def port() -> int:
    return free_base_port()


@pytest.fixture
def cluster_here(tmp_path: Path, port: int) -> ClusterDirectory:
    return make_cluster(tmp_path / "here", nodes=3, base_port=port)


def test_a_cluster_is_made_once_and_found_again(cluster_here: ClusterDirectory, port: int) -> None:
    assert [node.id for node in cluster_here.nodes] == ["n1", "n2", "n3"]
    assert cluster_here.clients == f"127.0.0.1:{port},127.0.0.1:{port + 1},127.0.0.1:{port + 2}"
    assert (cluster_here.directory / "data" / "peer.secret").exists()
    before = (cluster_here.directory / "node1.toml").read_bytes()
    again = make_cluster(cluster_here.directory, nodes=None, base_port=None)
    assert again.clients == cluster_here.clients
    assert (cluster_here.directory / "node1.toml").read_bytes() == before


@pytest.mark.parametrize(("nodes", "base_port"), [(5, None), (None, 9001)])
def test_options_that_conflict_with_an_existing_cluster_are_refused(
    cluster_here: ClusterDirectory, nodes: int | None, base_port: int | None, port: int
) -> None:
    with pytest.raises(ClusterDirectoryError, match=f"3 nodes from port {port}"):
        make_cluster(cluster_here.directory, nodes=nodes, base_port=base_port)


@pytest.mark.parametrize("override", ["limits.maxmemory=lots", "timing.leader_wait_ms=4500"])
def test_a_bad_override_is_refused_before_anything_is_written(tmp_path, port, override):
    with pytest.raises(ConfigError, match=override.partition("=")[0]):
        make_cluster(tmp_path / "new", nodes=3, base_port=port, overrides=[override])
    assert list(tmp_path.iterdir()) == []


def test_more_than_nine_nodes_stay_in_order(tmp_path: Path) -> None:
    cluster = make_cluster(tmp_path, nodes=11, base_port=free_base_port(11))
    assert [node.id for node in cluster.nodes] == [f"n{number}" for number in range(1, 12)]


def test_an_empty_directory_holds_no_cluster(tmp_path: Path) -> None:
    assert open_cluster(tmp_path) is None


def test_a_bad_config_raises_config_error(cluster_here: ClusterDirectory) -> None:
    (cluster_here.directory / "node2.toml").write_text("[node]\nid = 1\n")
    with pytest.raises(ConfigError):
        open_cluster(cluster_here.directory)


def test_a_port_that_is_taken_is_named(cluster_here: ClusterDirectory, port: int) -> None:
    cluster_here.check_free()
    with socket.create_server(("127.0.0.1", port + 101)):
        with pytest.raises(InUseError, match=rf"127\.0\.0\.1:{port + 101} \(n2\)"):
            cluster_here.check_free()


def test_nothing_is_written_where_a_port_of_a_new_cluster_is_taken(
    run: Run, tmp_path: Path, port: int
) -> None:
    directory = tmp_path / "new"
    with socket.create_server(("127.0.0.1", port + 201)):
        result = run("up", "--dir", str(directory), "--base-port", str(port))
    assert result.exit_code == 4
    assert f"in use by another program: 127.0.0.1:{port + 201}. " in result.stderr
    assert not directory.exists()


def test_a_running_cluster_is_not_started_twice(
    cluster_here: ClusterDirectory, child: subprocess.Popen[bytes]
) -> None:
    record = ProcessRecord(child.pid, identity_of(child.pid))
    save_record(cluster_here.nodes[1].pid_file, record)
    with pytest.raises(InUseError, match=rf"n2 \(process {child.pid}\)"):
        cluster_here.check_free()


def test_stop_ends_what_is_recorded_and_forgets_it(
    cluster_here: ClusterDirectory, child: subprocess.Popen[bytes]
) -> None:
    node = cluster_here.nodes[1]
    save_record(node.pid_file, ProcessRecord(child.pid, identity_of(child.pid)))
    assert cluster_here.stop() == [node]
    assert child.wait(10) == -signal.SIGTERM
    assert not node.pid_file.exists()
    assert cluster_here.stop() == []


def test_stop_ends_what_was_started_and_not_recorded_yet(
    cluster_here: ClusterDirectory, child: subprocess.Popen[bytes]
) -> None:
    """Ctrl-C between the start of a process and its record leaves nothing behind."""
    node = cluster_here.nodes[1]
    node.process = child
    assert cluster_here.stop() == [node]
    assert node.exit_code() == -signal.SIGTERM


def test_stop_leaves_a_stranger_alone(
    cluster_here: ClusterDirectory, child: subprocess.Popen[bytes]
) -> None:
    node = cluster_here.nodes[0]
    save_record(node.pid_file, ProcessRecord(child.pid, "another boot 12"))
    assert cluster_here.stop() == []
    assert child.poll() is None
    assert not node.pid_file.exists()


def test_a_node_that_does_not_stop_is_killed(cluster_here: ClusterDirectory) -> None:
    program = (
        "import signal, sys; signal.signal(signal.SIGTERM, signal.SIG_IGN);"
        "print(flush=True); sys.stdin.read()"
    )
    with subprocess.Popen(
        [sys.executable, "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as stubborn:
        assert stubborn.stdout is not None
        stubborn.stdout.readline()
        node = cluster_here.nodes[0]
        node.process = stubborn
        save_record(node.pid_file, ProcessRecord(stubborn.pid, identity_of(stubborn.pid)))
        killed: list[str] = []
        cluster_here.stop(stop_s_max=0.1, killed=lambda each: killed.append(each.id))
        assert killed == ["n1"]
        assert node.exit_code() == -signal.SIGKILL


def test_only_the_log_of_this_run_is_shown(cluster_here: ClusterDirectory) -> None:
    node = cluster_here.nodes[0]
    assert node.last_log_lines() == []
    node.log.write_text("old\n")
    node.log_start = node.log.stat().st_size
    with node.log.open("a") as log:
        log.writelines(f"line {number}\n\n" for number in range(20))
    assert node.last_log_lines(2) == ["line 18", "line 19"]
    assert "old" not in node.last_log_lines(100)


@pytest.mark.parametrize(
    ("code", "words"),
    [(0, "exit code 0: stopped as asked"), (3, "exit code 3: damaged data"),
     (99, "exit code 99"), (-9, "killed by SIGKILL"), (-200, "killed by signal 200")],
)  # fmt: skip
def test_exit_codes_and_signals_are_described(code: int, words: str) -> None:
    assert exit_meaning(code) == words


def test_down_without_a_cluster_fails(run: Run, tmp_path: Path) -> None:
    result = run("down", "--dir", str(tmp_path))
    assert result.exit_code == 1
    assert "there is no cluster" in result.stderr


def test_down_succeeds_if_nothing_is_running(run: Run, cluster_here: ClusterDirectory) -> None:
    result = run("down", "--dir", str(cluster_here.directory))
    assert result.exit_code == 0
    assert "Nothing is running" in result.stdout


def test_down_names_what_it_leaves_alone(
    run: Run, cluster_here: ClusterDirectory, port: int
) -> None:
    with socket.create_server(("127.0.0.1", port + 1)):
        result = run("down", "--dir", str(cluster_here.directory))
    assert result.exit_code == 0
    assert f"left alone: 127.0.0.1:{port + 1} (n2)" in result.stderr


def test_up_says_what_is_in_the_way(run: Run, cluster_here: ClusterDirectory, port: int) -> None:
    directory = str(cluster_here.directory)
    with socket.create_server(("127.0.0.1", port)):
        result = run("up", "--dir", directory)
    assert result.exit_code == 4
    assert f"in use by another program: 127.0.0.1:{port} (n1)" in result.stderr
    result = run("up", "--dir", directory, "--nodes", "5")
    assert result.exit_code == 2
    assert "holds a cluster of 3 nodes" in result.stderr
    (cluster_here.directory / "node2.toml").write_text("[node]\nid = 1\n")
    result = run("up", "--dir", directory)
    assert result.exit_code == 2
    assert "node.id" in result.stderr


@pytest.mark.parametrize(
    ("words", "problem"),
    [
        (["--set", "limits.maxmemry=1"], "did you mean limits.maxmemory?"),
        (["--set", "node.data_dir=shared"], "node.data_dir: differs between nodes"),
        (["--set", "listen.client=127.0.0.1:1"], "listen.client: differs between nodes"),
        (["--restart", "--set", "limits.maxmemory=1"], "takes only --dir"),
        (["--restart", "--durable-pubsub"], "takes only --dir"),
        (["--restart", "--no-durable-pubsub"], "takes only --dir"),
        (["--restart", "--no-gateway"], "takes only --dir"),
        (["--gateway", "1", "--no-gateway"], "either --gateway or --no-gateway"),
    ],
)
def test_up_refuses_a_bad_override_before_it_starts_a_node(run, cluster_here, words, problem):
    result = run("up", "--dir", str(cluster_here.directory), *words)
    assert result.exit_code == 2
    assert problem in result.stderr
    assert not list(cluster_here.directory.glob("*.log"))


def test_restart_creates_no_cluster(run, tmp_path):
    result = run("up", "--restart", "--dir", str(tmp_path / "none"))
    assert result.exit_code == 1
    assert "there is no cluster" in result.stderr
    assert not (tmp_path / "none").exists()


def test_a_second_up_says_how_to_start_the_missing_nodes(cluster_here, child):
    save_record(cluster_here.nodes[0].pid_file, ProcessRecord(child.pid, identity_of(child.pid)))
    with pytest.raises(InUseError, match=r"`raftkv up --restart --dir .*` starts the other nodes"):
        cluster_here.check_free()
