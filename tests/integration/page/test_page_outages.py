"""The live page when it matters: without a majority, at maxmemory, and during an upgrade."""

from __future__ import annotations

import json
import re

import pytest

from tests.support.chaos.hanging_disk import GatedDisk
from tests.support.cluster.browser import go_to, headline, log_in
from tests.support.cluster.processes import PATIENT, SMALL_SEGMENTS, RealCluster, run_raftkv
from tests.support.cluster.tmpfs import ballast, fill_disk, on_small_disks
from tests.support.cluster.wire import ReplyError, Wire

pytestmark = pytest.mark.slow

# Returns the elements that show the colour of good health.
GREEN = """() => {
    const sample = document.body.appendChild(document.createElement("i"));
    sample.style.color = "var(--good)";
    const green = getComputedStyle(sample).color;
    sample.remove();
    const styles = element => [null, "::before"].map(part => getComputedStyle(element, part));
    const isGreen = style => [style.color, style.backgroundColor, style.fill].includes(green);
    return [...document.querySelectorAll("body *")].filter(one => styles(one).some(isGreen))
        .map(one => one.outerHTML);
}"""


def test_without_a_majority_the_login_works_and_the_page_explains(tmp_path, page):
    limits = ("limits.maxmemory=100000", "backup.age_seconds_max=1d")
    with RealCluster(tmp_path, overrides=(*PATIENT, *limits)) as cluster:
        cluster.start_upgraded()
        leader = cluster.wait_for_leader()
        node = cluster.others(leader)[0]
        with Wire(leader.client) as admin:
            assert admin.call("SET", "large", "v" * 100_000) == b"OK"
            old_ms = cluster.wait_until_converged()["log_time_ms"] - 50 * 3_600_000 - 600_000
            assert admin.call("RAFT", "BACKUP", "DONE", "BACKUP", old_ms) == b"OK"
            assert admin.call("ACL", "SETUSER", "default", ">secret") == b"OK"
        cluster.wait_until(lambda: "NOAUTH" in str(node.call("PING")), "a login is needed")
        page.goto(f"http://{node.admin}/")
        log_in(page, "", "secret")
        headline(page, "No writes: maxmemory is reached")
        for text in ("the last backup is older", "2 days 2 h ago", "no archive recorded"):
            page.get_by_text(text).wait_for()
        page.goto("about:blank")

        # A node that restarts alone has no leader from its first moment.
        for one in cluster.nodes:
            one.kill()
        node.spawn()
        cluster.wait_until(lambda: "started" in node.log_since_start(), "the node to start")
        page.goto(f"http://{node.admin}/")
        log_in(page, "", "wrong")
        page.get_by_role("alert").get_by_text(
            re.compile("Wrong user or password.*no leader")
        ).wait_for()
        log_in(page, "", "secret")
        headline(page, "No writes: no leader; 1 of 3 nodes answer")
        page.get_by_text(f"they may continue without {node.id}").wait_for()
        assert not page.evaluate(GREEN)
        alarm = page.get_by_role("listitem").filter(
            has_text=re.compile(f"{leader.id}.*: unreachable")
        )
        alarm.get_by_text(re.compile("connection refused", re.IGNORECASE)).wait_for()
        go_to(page, "Now")
        page.get_by_text(re.compile("No leader .*since")).wait_for()
        go_to(page, "Data")
        page.get_by_text("No leader has confirmed this login").wait_for()

        node.kill()
        page.get_by_text("No node is responding").wait_for()
        page.get_by_role("button", name="Log out").click()
        page.get_by_role("alert").get_by_text("The node is not responding").wait_for()
        assert not alarm.count()
        assert not page.get_by_text("No writes").count()


def test_full_disks_count_as_raftkv_health_counts_them_and_nothing_stays_green(tmp_path, page):
    overrides = (*SMALL_SEGMENTS, "limits.disk_reserve_bytes_max=0")
    with on_small_disks(tmp_path, overrides, 8 * 1024 * 1024) as cluster:
        cluster.start_upgraded()
        leader = cluster.wait_until_settled()
        first, second = cluster.others(leader)
        page.goto(f"http://{first.admin}/")
        page.get_by_text("can tolerate 1 more failure").wait_for()

        def fill_up(node):
            fill_disk(node)
            with Wire(leader.client) as wire:
                while not node.status()["disk_full"]:
                    wire.call("SET", "filler", b"v" * 20_000)
            said = run_raftkv("health", "--json", "--nodes", first.client, directory=tmp_path)
            return json.loads(said.stdout)

        assert fill_up(first)["tolerated_failures"] == 0
        page.get_by_text("One more failure could stop all writes").wait_for()
        assert leader.call("SET", "key", "value") == b"OK"

        problem = fill_up(second)["problem"]
        assert problem == f"the disk is full on {first.id}, {second.id}"
        headline(page, f"No writes: {problem}")
        assert isinstance(leader.call("SET", "key", "other"), ReplyError)
        assert not page.get_by_text("can tolerate").count()
        assert not page.evaluate(GREEN)

        for node in cluster.nodes:
            ballast(node).unlink(missing_ok=True)
        headline(page, "All is well")
        assert page.evaluate(GREEN)
        for node in cluster.nodes:
            node.pause()
        headline(page, "The state of the cluster is unknown")
        assert not page.evaluate(GREEN)


def test_hanging_disks_turn_the_page_red_once_a_client_writes(tmp_path, page):
    with RealCluster(tmp_path, overrides=PATIENT) as cluster:
        disks = {node: GatedDisk(node) for node in cluster.nodes}
        cluster.start_upgraded()
        leader = cluster.wait_until_settled()
        page.goto(f"http://{leader.admin}/")
        headline(page, "All is well")
        for node in cluster.others(leader):
            disks[node].hang("sync")
        assert isinstance(leader.call("SET", "key", "value"), ReplyError)
        headline(page, "No writes")
        assert not page.evaluate(GREEN)
        for disk in disks.values():
            disk.release()
        headline(page, "All is well")
        assert cluster.wait_for_leader().call("SET", "key", "value") == b"OK"


@pytest.mark.parametrize("is_own", [True, pytest.param(False, marks=pytest.mark.long)])
def test_a_leader_in_a_long_command_is_shown_as_busy(tmp_path, page, is_own):
    with RealCluster(tmp_path, overrides=PATIENT) as cluster:
        cluster.start_upgraded()
        leader = cluster.wait_until_settled()
        follower = cluster.others(leader)[0]
        assert leader.call("CONFIG", "SET", "script-timeout-ms", 60_000) == b"OK"
        page.goto(f"http://{(leader if is_own else follower).admin}/")
        headline(page, "All is well")
        with Wire(leader.client) as wire:
            wire.send(b'EVAL "while true do end" 0\r\n')
            headline(page, f"No writes: the leader {leader.id} has been busy")
            page.get_by_role("cell", name=re.compile(r"busy for ([2-9]|\d\d) s")).wait_for()
            advice = page.get_by_text(re.compile(r"raftkv busy --stop \w")).inner_text()
            assert follower.call("RAFT", "KILL", re.search(r"--stop (\w+)", advice)[1]) == b"OK"
        headline(page, "All is well")
