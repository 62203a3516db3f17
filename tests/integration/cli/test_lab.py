"""`raftkv lab` as a user runs it: what it says, and that nothing is left behind."""

from __future__ import annotations

import asyncio
import contextlib
import json
import signal
import socket
import time
import urllib.error
import urllib.request
from pathlib import Path

import pytest

from raftkv import AsyncClient
from raftkv.deploy.processes import load_record
from raftkv.errors import RaftKvError
from raftkv.lab import faults
from raftkv.lab.cluster import LabCluster, LabNode
from tests.support.free_ports import free_port
from tests.support.lab.process import LIMIT_S, running_lab
from tests.support.waiting import until

pytestmark = pytest.mark.slow


def test_a_leader_is_killed_and_every_promise_is_kept(tmp_path: Path) -> None:
    with running_lab(tmp_path, "kill-leader", "partition", "--hold", "0.5", "--seed", "1") as lab:
        code, events = lab.end()
        assert code == 0, (events[-5:], (tmp_path / "errors.txt").read_text())
        kinds = [one["event"] for one in events]
        assert kinds.count("leader") >= 3
        results = [one for one in events if one["event"] == "result"]
        assert [one["scenario"] for one in results] == ["kill-leader", "partition"]
        for one in results:
            assert one["acknowledged"] > 0
            assert one["terms"][1] > one["terms"][0]
        promises = [one for one in events if one["event"] == "promise"]
        assert len(promises) == 4
        assert all(one["kept"] for one in promises)
        assert events[-1]["ok"] is True
        assert not lab.directories
        assert not (tmp_path / "precious").exists()


def test_a_full_disk_and_a_flipped_bit_need_no_operator(tmp_path: Path) -> None:
    with running_lab(tmp_path, "full-disk", "flipped-bit", "--hold", "0.5", "--keep") as lab:
        code, events = lab.end()
        assert code == 0, (events[-5:], (tmp_path / "errors.txt").read_text())
        logs = "".join(path.read_text() for path in lab.directories[0].glob("*.log"))
        assert "handing_over" in logs
        assert "file_repaired" in logs


def test_a_node_that_ends_by_itself_fails_the_lab_and_keeps_its_data(tmp_path: Path) -> None:
    with running_lab(tmp_path, "slow-links", "--hold", "30") as lab:
        lab.wait_for("scenario")
        record = load_record(lab.records()[0])
        assert record is not None
        record.kill()
        code, events = lab.end()
        assert code == 1
        assert "exited unexpectedly with code -9" in events[-1]["text"]
        assert str(lab.directories[0]) in events[-1]["text"]
        assert all(not load_record(path).is_alive() for path in lab.records())  # type: ignore[union-attr]


def test_ctrl_c_ends_the_lab_after_running_its_checks(tmp_path: Path) -> None:
    with running_lab(tmp_path, "partition", "--hold", "60") as lab:
        lab.wait_for("flow")
        lab.process.send_signal(signal.SIGINT)
        code, events = lab.end()
        assert code == 0, events[-5:]
        assert len([one for one in events if one["event"] == "promise"]) == 4
        assert not lab.directories


def test_sigterm_stops_the_lab_and_leaves_no_files_or_processes(tmp_path: Path) -> None:
    with running_lab(tmp_path, "slow-links", "--hold", "60") as lab:
        lab.wait_for("load")
        records = [load_record(path) for path in lab.records()]
        lab.process.terminate()
        code, _ = lab.end()
        assert code == 1
        assert not lab.directories
        assert not any(one.is_alive() for one in records if one is not None)
        assert (tmp_path / "errors.txt").read_text() == ""


def test_the_next_lab_cleans_up_after_a_killed_one(tmp_path: Path) -> None:
    with running_lab(tmp_path, "slow-links", "--hold", "60") as lab:
        lab.wait_for("start")
        lab.wait_for("start")
        records = [load_record(path) for path in lab.records()]
        (left,) = lab.directories
        lab.process.kill()
        lab.process.wait()
        assert any(one.is_alive() for one in records if one is not None)
        with running_lab(tmp_path, "flood") as following:
            following.wait_for("start")
            assert not left.exists()
            assert not any(one.is_alive() for one in records if one is not None)
            following.process.terminate()
            following.end()


def wish(url: str, **wish: object) -> None:
    """Send a wish until the lab is free to carry it out."""
    end_s = time.monotonic() + LIMIT_S
    while True:
        try:
            with urllib.request.urlopen(f"{url}api/lab", json.dumps(wish).encode()) as answer:
                assert answer.status == 204
                return
        except urllib.error.HTTPError as error:
            error.close()
            assert error.code == 409
            assert time.monotonic() < end_s
            time.sleep(0.05)


def test_a_lab_that_ends_while_its_page_holds_faults_leaves_nothing(tmp_path: Path) -> None:
    saved = tmp_path / "run.html"
    with running_lab(tmp_path, "--web", "--save", str(saved)) as lab:
        url = lab.wait_for("page")["text"].split()[1]
        lab.wait_for("load")
        wish(url, wish="fault", kind="kill", node="n1", broken=True)
        wish(url, wish="fault", kind="freeze", node="n2", broken=True)
        wish(url, wish="cable", between=["n1", "n3"], broken=True)
        records = [load_record(path) for path in lab.records()]
        lab.process.terminate()
        code, _ = lab.end()
        assert code == 1
        assert not lab.directories
        assert not any(one.is_alive() for one in records if one is not None)
        assert (tmp_path / "errors.txt").read_text() == ""
        assert 'id="run"' in saved.read_text()


def test_a_page_without_a_port_leaves_nothing(tmp_path: Path) -> None:
    base_port = free_port(40)
    page_port = base_port + 9
    with (
        socket.create_server(("127.0.0.1", page_port)),
        running_lab(tmp_path, "--web", "--base-port", str(base_port)) as lab,
    ):
        code, events = lab.end()
        assert code == 4
        assert str(page_port) in (tmp_path / "errors.txt").read_text() + str(events)
        assert not lab.directories


def test_manual_link_disk_and_clock_faults_reach_the_nodes(monkeypatch: pytest.MonkeyPatch) -> None:
    """What a page could do, for as long as a visitor likes: each thing reaches the nodes."""
    monkeypatch.delenv("RAFTKV_NODES", raising=False)

    async def told(node: LabNode, name: str) -> int:
        (status,) = [one for one in await cluster.fetch_statuses() if one.address == node.client]
        return int(status.fields.get(name) or 0)

    cluster = LabCluster(3)

    async def body() -> None:
        async with cluster:
            await until(lambda: cluster.is_healthy, limit_s=LIMIT_S)
            leader = cluster.leader
            assert leader is not None
            with faults.wrong_clocks({leader: 3_600_000}):
                async with asyncio.timeout(LIMIT_S):
                    while await told(leader, "clock_error_ms") < 1_000_000:
                        await asyncio.sleep(0.05)
            client = AsyncClient(cluster.clients, deadline_s=1.0)
            with faults.full_disks(cluster.nodes):
                async with asyncio.timeout(LIMIT_S):
                    while not await told(cluster.leader or leader, "disk_full"):
                        with contextlib.suppress(RaftKvError):
                            await client.set("large", "x" * 1_000_000)
            async with asyncio.timeout(LIMIT_S):
                while any([await told(node, "disk_full") for node in cluster.nodes]):
                    await asyncio.sleep(0.05)
            # The first disk to fill may have moved the lead.
            leader = cluster.leader or leader
            with faults.cut(cluster.links, cluster.links.of(leader.id)):
                await until(lambda: cluster.leader not in (None, leader), limit_s=LIMIT_S)
            await until(lambda: cluster.is_healthy, limit_s=LIMIT_S)
            await client.close()
            async with AsyncClient(cluster.clients, deadline_s=LIMIT_S) as patient:
                assert await patient.set("key", "value")

    asyncio.run(body())


def test_a_lab_with_an_observer_and_a_witness_keeps_every_promise(tmp_path: Path) -> None:
    roles = ("--nodes", "4", "--observers", "1", "--witnesses", "1")
    with running_lab(tmp_path, "partition", *roles, "--hold", "0.5", "--seed", "1") as lab:
        code, events = lab.end()
        assert code == 0, (events[-5:], (tmp_path / "errors.txt").read_text())
        assert "n3 (observer), n4 (witness)" in json.dumps(events)
        assert "all 3 nodes have the same data" in json.dumps(events)
