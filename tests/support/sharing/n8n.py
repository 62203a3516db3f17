"""n8n passes the calls of a webhook through its queue to a worker, and returns their results."""

import json

from tests.support.free_ports import free_port
from tests.support.sharing.postgres import Postgres
from tests.support.sharing.recipe import Recipe, fetch

_HOOK = {"path": "echo", "httpMethod": "POST", "responseMode": "lastNode"}
_WORKFLOW = {
    "id": "shared",
    "name": "shared",
    "active": False,
    "nodes": [
        {"name": "call", "type": "n8n-nodes-base.webhook", "typeVersion": 2, "position": [0, 0],
         "webhookId": "echo", "parameters": _HOOK},
    ],
    "connections": {},
    "settings": {},
}  # fmt: skip
_TURNED_OFF = ("DIAGNOSTICS", "VERSION_NOTIFICATIONS", "TEMPLATES", "LICENSE_AUTO_RENEW",
               "COMMUNITY_PACKAGES", "VERIFIED_PACKAGES", "DYNAMIC_BANNERS")  # fmt: skip


class n8n(Recipe):
    def set_up(self):
        self._postgres = Postgres(self)
        self.environment |= dict(line.split("=") for line in self.settings("ini")[0].split())
        self.environment |= {f"N8N_{feature}_ENABLED": "false" for feature in _TURNED_OFF}
        self.environment |= {
            "DB_TYPE": "postgresdb",
            "DB_POSTGRESDB_HOST": "127.0.0.1",
            "DB_POSTGRESDB_PORT": str(self._postgres.port),
            "DB_POSTGRESDB_DATABASE": "postgres",
            "N8N_DISABLE_UI": "true",
            "N8N_ENCRYPTION_KEY": "secret",
            "N8N_LISTEN_ADDRESS": "127.0.0.1",
            "N8N_PORT": str(self.port),
        }
        workflow = self.write("workflow.json", json.dumps(_WORKFLOW))
        self.run(self.program, "import:workflow", f"--input={workflow}")
        self.run(self.program, "publish:workflow", "--id=shared")
        for role, ready in (("start", "Activated workflow"), ("worker", "worker is now ready")):
            self.serve("env", f"N8N_RUNNERS_BROKER_PORT={free_port()}", self.program, role)
            self.wait_for_log(ready)

    def work(self, number):
        assert fetch(f"{self.url}/webhook/echo", {"number": number})["body"] == {"number": number}

    def check(self, count):
        assert self._postgres.rows("select status from execution_entity") == ["success"] * count
        assert self.log.read_text().count("Worker started execution") == count
