"""Gitea opens issues within one session, and delivers their webhooks through its queue."""

import getpass
import http.server
import json
import threading
import urllib.parse
import urllib.request

from tests.support.sharing.recipe import PATIENCE_S, UNPRIVILEGED, Recipe, fetch

_OTHER_SETTINGS = """
WORK_PATH = {home}
RUN_USER = {user}
[server]
HTTP_ADDR = 127.0.0.1
HTTP_PORT = {port}
DISABLE_SSH = true
OFFLINE_MODE = true
[database]
DB_TYPE = sqlite3
SQLITE_JOURNAL_MODE = WAL
SQLITE_TIMEOUT = 60000
[security]
INSTALL_LOCK = true
[cron.update_checker]
ENABLED = false
[webhook]
ALLOWED_HOST_LIST = loopback
[log]
LEVEL = Warn
"""
_OWNER, _PASSWORD = "owner", "OWNER_PASSWORD"


class _Receiver(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        event = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.server.titles.append(event["issue"]["title"])
        self.send_response(204)
        self.end_headers()

    def log_message(self, *_):
        pass


class Gitea(Recipe):
    def set_up(self):
        user = "nobody" if UNPRIVILEGED else getpass.getuser()
        self.environment["USER"] = user
        text = _OTHER_SETTINGS.format(home=self.home, user=user, port=self.port)
        config = self.write("app.ini", text + self.settings("ini")[0])
        # Gitea adds its secrets to the file.
        config.chmod(0o666)
        gitea = [*UNPRIVILEGED, "env", "-C", self.home, self.program, "--config", config]
        self.run(*gitea, "migrate")
        self.run(*gitea, "admin", "user", "create", "--username", _OWNER, "--password", _PASSWORD,
                 "--email", "owner@example.org", "--must-change-password=false")  # fmt: skip
        self.run(*gitea, "admin", "user", "generate-access-token", "-u", _OWNER, "--raw")
        self._token = {"Authorization": f"token {self.log_tail().split()[-1]}"}
        self.serve(*gitea, "web")
        self.wait_for_page(f"{self.url}/api/healthz")
        self._add_repository()
        self._log_in()

    def _add_repository(self):
        receiver = self.enter_context(http.server.HTTPServer(("127.0.0.1", 0), _Receiver))
        self._delivered = receiver.titles = []
        threading.Thread(target=receiver.serve_forever).start()
        self.callback(receiver.shutdown)
        fetch(f"{self.url}/api/v1/user/repos", {"name": "shared", "auto_init": True}, self._token)
        self._repository = f"{self.url}/api/v1/repos/{_OWNER}/shared"
        target = {"url": f"http://127.0.0.1:{receiver.server_port}", "content_type": "json"}
        hook = {"type": "gitea", "active": True, "events": ["issues"], "config": target}
        fetch(f"{self._repository}/hooks", hook, self._token)

    def _log_in(self):
        self._browser = urllib.request.build_opener(
            urllib.request.ProxyHandler({}), urllib.request.HTTPCookieProcessor()
        )
        form = urllib.parse.urlencode({"user_name": _OWNER, "password": _PASSWORD})
        self._visit("/user/login", form.encode())

    def _visit(self, path, form=None):
        """Return the address at which the browser ends up."""
        with self._browser.open(self.url + path, form, PATIENCE_S) as page:
            page.read()
            return page.url

    def work(self, number):
        issue = fetch(f"{self._repository}/issues", {"title": str(number)}, self._token)
        assert issue["number"] == number + 1
        # Without its session, the browser would be sent to the login page.
        assert self._visit("/user/settings").endswith("/user/settings")
        # This page caches the number of commits.
        self._visit(f"/{_OWNER}/shared")

    def check(self, count):
        self.wait_until(lambda: len(set(self._delivered)) == count, "all webhooks")
        assert sorted(map(int, self._delivered)) == list(range(count))
        assert " [E] " not in self.log.read_text(), self.log_tail()
