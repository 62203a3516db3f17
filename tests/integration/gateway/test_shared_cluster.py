"""Whole applications share a cluster, as docs/howto/share-a-cluster.md describes."""

import pytest
import redis

from tests.support.programs import require_gitea, require_tool
from tests.support.sharing.gitea import Gitea
from tests.support.sharing.rspamd import Rspamd
from tests.support.sharing.trial import SharedCluster

pytestmark = pytest.mark.long


def test_gitea_and_rspamd_do_each_job_once_through_a_failover_and_a_gateway_restart(tmp_path):
    programs = {Gitea: require_gitea(), Rspamd: require_tool("rspamd")}
    with SharedCluster(tmp_path) as shared:
        gitea, rspamd = (shared.add(recipe, program) for recipe, program in programs.items())
        for application in (gitea, rspamd):
            with application.connect() as store, pytest.raises(redis.exceptions.NoPermissionError):
                store.flushall()
        shared.cluster.wait_for_leader().call("ACL", "LOG", "RESET")

        faults = [shared.kill_leader, shared.restart_gateway, shared.lose_majority]
        shared.work_through(faults, jobs_between=10)

        assert shared.used_databases() == {1, 2, 3}
