"""Runs recipes of docs/howto/applications.md with installed applications, through three faults.

    python -m tests.tools.applications Gitea=/usr/local/bin/gitea n8n=node_modules/.bin/n8n

The named applications share one cluster. Their network has only loopback, so none can call outside.
It needs root, and all but Gitea, Rspamd and LiteLLM need Debian's PostgreSQL.
"""

import argparse
import subprocess
import tempfile
from pathlib import Path

from tests.support.chaos import network
from tests.support.sharing.airflow import Airflow
from tests.support.sharing.gitea import Gitea
from tests.support.sharing.litellm import LiteLLM
from tests.support.sharing.n8n import n8n
from tests.support.sharing.rspamd import Rspamd
from tests.support.sharing.superset import Superset
from tests.support.sharing.synapse import Synapse
from tests.support.sharing.trial import SharedCluster

RECIPES = {one.__name__: one for one in (Gitea, Rspamd, n8n, Airflow, Synapse, Superset, LiteLLM)}


def _installation(text):
    name, _, program = text.partition("=")
    if name not in RECIPES or not Path(program).is_file():
        raise argparse.ArgumentTypeError(f"needs one of {', '.join(RECIPES)}, and a file")
    return RECIPES[name], Path(program).absolute()


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("installations", nargs="+", type=_installation, metavar="NAME=PROGRAM")
    parser.add_argument("--jobs", type=int, default=20, help="jobs before and after each fault")
    options = parser.parse_args()
    network.enter()
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    directory = Path(tempfile.mkdtemp(prefix="raftkv-applications-"))
    print(f"the logs are in {directory}", flush=True)
    with SharedCluster(directory) as shared:
        for recipe, program in options.installations:
            shared.add(recipe, program)
        faults = [shared.kill_leader, shared.restart_gateway, shared.lose_majority]
        print(*shared.work_through(faults, options.jobs), sep="\n")
        print(f"passed, with keys in the databases {sorted(shared.used_databases())}")


if __name__ == "__main__":
    main()
