"""A throw-away PostgreSQL, for the applications that keep their other data there."""

import subprocess
from pathlib import Path

from tests.support.free_ports import free_port
from tests.support.sharing.recipe import UNPRIVILEGED


class Postgres:
    """Runs until its application ends. Its user and its database are named `postgres`."""

    def __init__(self, application):
        self._programs = max(Path("/usr/lib/postgresql").glob("*/bin"))
        self.port = free_port()
        self.url = f"postgresql://postgres@127.0.0.1:{self.port}/postgres"
        inside, data = [*UNPRIVILEGED, "env", "-C", application.home], "postgres"
        application.run(*inside, self._programs / "initdb", "--username=postgres", "--auth=trust",
                        "--encoding=UTF8", "--locale=C", "--no-sync", data)  # fmt: skip
        application.serve(*inside, self._programs / "postgres", "-D", data, "-F", "-k", "",
                          "-h", "127.0.0.1", "-p", self.port)  # fmt: skip
        application.wait_for_log("ready to accept connections")

    def rows(self, query):
        """Return the rows of a result, with `|` between their columns."""
        command = [self._programs / "psql", "-XAtc", query, self.url]
        return subprocess.check_output(command, text=True).splitlines()
