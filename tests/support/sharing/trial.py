"""Lets applications work on one cluster as bound users, while its leader and gateway fail."""

from __future__ import annotations

import contextlib
import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from tests.support.chaos.leader_faults import MAJORITY_AWAY_S
from tests.support.cluster.gateways import ClusterGateway
from tests.support.cluster.production import ProductionCluster
from tests.support.sharing.recipe import PATIENCE_S
from tests.support.waiting import wait_until


class _Jobs:
    """Does the jobs of an application one after another, so that a fault meets one of them."""

    def __init__(self, application, pool, finish):
        self.application = application
        self.durations_s = []
        self.future = pool.submit(self._work, finish)

    def _work(self, finish):
        while not finish.is_set():
            start_s = time.monotonic()
            self.application.work(len(self.durations_s))
            self.durations_s.append(time.monotonic() - start_s)

    def wait_for(self, count):
        """Wait for so many further jobs, and raise the failure of any."""
        goal = len(self.durations_s) + count
        wait_until(
            lambda: self.future.result() if self.future.done() else len(self.durations_s) >= goal,
            f"the jobs of {self.application.name}", count * PATIENCE_S, pause_s=0.02,
        )  # fmt: skip


class SharedCluster(contextlib.ExitStack):
    """Three nodes with TLS and a resuming gateway, for the applications that `add` starts."""

    def __init__(self, directory):
        super().__init__()
        self._directory = directory
        self._applications = []

    def __enter__(self):
        with contextlib.ExitStack() as stack:
            self.cluster = ProductionCluster(self._directory)
            stack.enter_context(self.cluster).start_upgraded()
            self.gateway = stack.enter_context(ClusterGateway(self.cluster))
            self.gateway.wait_until_ready()
            self.push(stack.pop_all())
        return self

    def add(self, recipe, program):
        application = self.enter_context(recipe(self.cluster, self.gateway.address, program))
        assert self.cluster.wait_for_leader().call(*application.rules()) == b"OK"
        try:
            application.set_up()
        finally:
            self._check_denials()
        self._applications.append(application)
        return application

    def work_through(self, faults, jobs_between):
        """Call each fault while all applications work, check their results, and return a report."""
        finish = threading.Event()
        with ThreadPoolExecutor(len(self._applications)) as pool:
            everyone = [_Jobs(application, pool, finish) for application in self._applications]
            try:
                for fault in [*faults, finish.set]:
                    for jobs in everyone:
                        jobs.wait_for(jobs_between)
                    # A fault may erase these records.
                    self._check_denials()
                    self._check_connections()
                    fault()
            finally:
                finish.set()
        report = []
        for jobs in everyone:
            jobs.future.result()
            name, count = jobs.application.name, len(jobs.durations_s)
            jobs.application.check(count)
            report.append(f"{name}: {count} jobs, the longest in {max(jobs.durations_s):.1f} s")
        self._check_denials()
        return report

    def used_databases(self):
        names = self.cluster.wait_for_leader().info("keyspace")
        return {int(name.removeprefix("db")) for name in names if re.fullmatch(r"db\d+", name)}

    def _check_denials(self):
        entries = [entry for node in self.cluster.running for entry in node.call("ACL", "LOG")]
        denials = [dict(zip(entry[::2], entry[1::2], strict=True)) for entry in entries]
        assert not denials, [(one[b"username"], one[b"reason"], one[b"object"]) for one in denials]

    def _check_connections(self):
        pattern = r"^raftkv_gateway_(?:\w*closed|relayed|unprotected)_total\S* [1-9].*"
        counts = re.findall(pattern, self.gateway.get("/metrics"), re.MULTILINE)
        # That reason also counts QUIT, with which Rspamd ends its idle connections.
        unprotected = [count for count in counts if "by_node" not in count]
        assert not unprotected, f"{unprotected}\n{self.gateway.log.read_text()}"

    # -------------------------------------------------------------------- faults

    def kill_leader(self):
        resumed = self.gateway.metric("resumed_total")
        self.cluster.fail_over()
        self.gateway.wait_until(lambda: self.gateway.metric("resumed_total") > resumed)

    def restart_gateway(self):
        self.gateway.restart()

    def lose_majority(self):
        """Freeze the leader and a follower, for longer than the applications wait by default."""
        leader = self.cluster.wait_for_leader()
        with contextlib.ExitStack() as repairs:
            for node in (leader, self.cluster.others(leader)[0]):
                node.pause()
                repairs.callback(node.resume)
            time.sleep(MAJORITY_AWAY_S)
