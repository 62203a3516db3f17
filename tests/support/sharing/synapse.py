"""Synapse stores messages in its main process, and a worker learns of them by Pub/Sub."""

import json

from tests.support.free_ports import free_port
from tests.support.sharing.postgres import Postgres
from tests.support.sharing.recipe import Recipe, fetch

_API = "_matrix/client/v3"


def _listener(port, resource):
    resources = [{"names": [resource]}]
    return {"type": "http", "bind_addresses": ["127.0.0.1"], "port": port, "resources": resources}


class Synapse(Recipe):
    def set_up(self):
        database = {"dsn": Postgres(self).url}
        replication_port, worker_port = free_port(), free_port()
        self._worker = f"http://127.0.0.1:{worker_port}"
        shared = {
            "database": {"name": "psycopg2", "args": database},
            "listeners": [
                _listener(self.port, "client"),
                _listener(replication_port, "replication"),
            ],
            "instance_map": {"main": {"host": "127.0.0.1", "port": replication_port}},
            "signing_key_path": str(self.home / "signing.key"),
            "media_store_path": str(self.home / "media"),
            "enable_registration": True,
            "enable_registration_without_verification": True,
            "rc_message": {"per_second": 1000, "burst_count": 1000},
            "report_stats": False,
            "trusted_key_servers": [],
            "federation_domain_whitelist": [],
        }
        worker = {
            "worker_app": "synapse.app.generic_worker",
            "worker_name": "reader",
            "worker_listeners": [_listener(worker_port, "client")],
        }
        configs = ["-c", self.write("homeserver.yaml", self.settings("yaml")[0]),
                   "-c", self.write("shared.yaml", json.dumps(shared))]  # fmt: skip
        self.run(self.program, *configs, "--generate-keys")
        self.serve(self.program, *configs)
        self.wait_for_page(f"{self.url}/health")
        configs += ["-c", self.write("worker.yaml", json.dumps(worker))]
        self.serve(self.program.with_name("synapse_worker"), *configs)
        self.wait_for_page(f"{self._worker}/health")
        account = {"username": "owner", "password": "secret", "auth": {"type": "m.login.dummy"}}
        token = fetch(f"{self.url}/{_API}/register", account)["access_token"]
        self._token = {"Authorization": f"Bearer {token}"}
        self._room = fetch(f"{self.url}/{_API}/createRoom", {}, self._token)["room_id"]
        self._since, self._received = "", []
        self._sync()

    def _sync(self):
        """Return all messages that the worker has delivered so far."""
        news = fetch(f"{self._worker}/{_API}/sync?timeout=1000{self._since}", None, self._token)
        self._since = f"&since={news['next_batch']}"
        for room in news.get("rooms", {}).get("join", {}).values():
            messages = [
                one for one in room["timeline"]["events"] if one["type"] == "m.room.message"
            ]
            self._received += [int(message["content"]["body"]) for message in messages]
        return self._received

    def work(self, number):
        url = f"{self.url}/{_API}/rooms/{self._room}/send/m.room.message/{number}"
        fetch(url, {"msgtype": "m.text", "body": str(number)}, self._token, "PUT")
        self.wait_until(lambda: number in self._sync(), f"message {number}")

    def check(self, count):
        assert self._sync() == list(range(count))
        assert "Connection to redis server" not in self.log.read_text()
