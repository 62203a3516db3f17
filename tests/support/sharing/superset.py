"""Superset runs the queries of SQL Lab in a Celery worker, which stores their results."""

import json

from tests.support.sharing.postgres import Postgres
from tests.support.sharing.recipe import Recipe, fetch

_OTHER_SETTINGS = """
SECRET_KEY = "secret" * 8
SQLALCHEMY_DATABASE_URI = "{url}"
WTF_CSRF_ENABLED = False
RATELIMIT_ENABLED = False
"""


class Superset(Recipe):
    def set_up(self):
        self._postgres = Postgres(self)
        self._postgres.rows("create sequence runs")
        text = self.settings("python")[0] + _OTHER_SETTINGS.format(url=self._postgres.url)
        self.environment["SUPERSET_CONFIG_PATH"] = str(self.write("superset_config.py", text))
        self.run(self.program, "db", "upgrade")
        self.run(self.program, "fab", "create-admin", "--username=owner", "--password=secret",
                 "--firstname=-", "--lastname=-", "--email=owner@example.org")  # fmt: skip
        self.run(self.program, "init")
        self.serve(self.program, "run", "--host=127.0.0.1", "--port", self.port)
        self.serve("celery", "--app=superset.tasks.celery_app:app", "worker", "--concurrency=1")
        self.wait_for_page(f"{self.url}/health")
        login = {"username": "owner", "password": "secret", "provider": "db"}
        token = fetch(f"{self.url}/api/v1/security/login", login)["access_token"]
        self._token = {"Authorization": f"Bearer {token}"}
        cached = json.dumps({"metadata_cache_timeout": {"schema_cache_timeout": 600}})
        database = {"database_name": "own", "sqlalchemy_uri": self._postgres.url, "extra": cached,
                    "allow_run_async": True, "allow_dml": True}  # fmt: skip
        self._database = self._api("database/", database)["id"]

    def _api(self, path, body=None):
        return fetch(f"{self.url}/api/v1/{path}", body, self._token)

    def work(self, number):
        assert "public" in self._api(f"database/{self._database}/schemas/")["result"]
        query = {"database_id": self._database, "sql": "select nextval('runs')", "runAsync": True}
        path = f"query/{self._api('sqllab/execute/', query)['query']['queryId']}"
        key = self.wait_until(lambda: self._api(path)["result"]["results_key"], "a result")
        assert self._api(f"sqllab/results/?q=(key:'{key}')")["data"] == [{"nextval": number + 1}]

    def check(self, count):
        assert self._postgres.rows("select last_value from runs") == [str(count)]
        assert self._postgres.rows("select status from query") == ["success"] * count
