"""Each setup of docs/howto/one-url.md, as it is written there, while the nodes fail."""

import itertools
import os
import re
import socket
import subprocess
import sys
from pathlib import Path

import pytest
import redis

from raftkv.contrib.redis import Redis
from tests.support.cluster.one_url import PAGE, Manual, with_contrib
from tests.support.cluster.processes import WAIT_S
from tests.support.programs import require_tool
from tests.support.repo import ROOT

pytestmark = pytest.mark.slow

APPLICATIONS = {"django": "settings.py", "fastapi": "web.py", "celery": "tasks.py", "rq": "jobs.py"}
WORKERS = {"celery": "celery --app", "rq": "RQ_REDIS_URL"}


@pytest.fixture
def python_of_apps():
    python = os.environ.get("PYTHON_OF_APPS", sys.executable)
    code = "import sys, importlib.util as u; print(*filter(u.find_spec, sys.argv[1:]))"
    found = subprocess.check_output([python, "-c", code, *APPLICATIONS], text=True).split()
    if missing := {"django", "celery", "rq"} - set(found):
        pytest.skip(f"not installed for PYTHON_OF_APPS: {', '.join(sorted(missing))}")
    return python, found


@pytest.fixture
def manual(tmp_path):
    with Manual(tmp_path) as manual:
        yield manual


@pytest.mark.parametrize(
    ("way", "faults"),
    [
        ("resuming", "kill"),
        ("contrib", "majority kill"),
        pytest.param("resuming", "majority pause each", marks=pytest.mark.long),
        pytest.param("contrib", "majority pause each", marks=pytest.mark.long),
    ],
)
def test_applications_keep_working_and_lose_no_job(python_of_apps, manual, way, faults):
    python, names = python_of_apps
    manual.add_cache()
    if way == "resuming":
        manual.start_resuming_gateway()
        url, adapted = manual.resuming_url, str
    else:
        manual.start_gateway()
        url, adapted = manual.url, with_contrib
    manual.environment |= {"REDIS_URL": url, "PATH": f"{Path(python).parent}:{os.environ['PATH']}"}
    for file in APPLICATIONS.values():
        (manual.directory / file).write_text(adapted(manual.block(f"# {file}")))
    load = ROOT / "tests" / "support" / "cluster" / "one_url_load.py"
    running = {name: manual.run(name, f"{python} {load} {name} {way}") for name in names}

    def progress(name):
        for other, process in running.items():
            assert process.poll() is None, manual.log(other)
        if name == "celery worker":
            return len(store.keys("celery-task-meta-*"))
        return manual.log(name).count("Job OK" if name == "rq worker" else "called")

    def all_make_progress():
        for name, before in [(name, progress(name)) for name in running]:
            manual.cluster.wait_until(lambda n=name, b=before: progress(n) > b + 1, name)

    with Redis.from_url(url) as store:
        all_make_progress()
        for name, start in WORKERS.items():
            running[f"{name} worker"] = manual.run(f"{name} worker", adapted(manual.block(start)))
        all_make_progress()
        for fault in faults.split():
            {
                "majority": manual.lose_the_majority,
                "pause": lambda: manual.pause_the_leader(all_make_progress),
                "kill": lambda: manual.cluster.wait_for_leader().kill(),
                "each": lambda: manual.kill_each_node(all_make_progress),
            }[fault]()
            all_make_progress()
    (manual.directory / "stop").touch()
    for name in names:
        assert running.pop(name).wait(2 * WAIT_S) == 0, manual.log(name)
    assert [name for name, worker in running.items() if worker.poll() is not None] == []
    alive = [node for node in manual.cluster.nodes if node.is_running]
    assert any("hits=0" not in node.info("caches")["cache0"] for node in alive)
    if way == "resuming":
        assert "Connection to broker lost" not in manual.log("celery worker")


@pytest.mark.parametrize("results", ["common", pytest.param("prefixed", marks=pytest.mark.long)])
def test_celery_needs_only_the_channels_of_the_guide(python_of_apps, manual, results):
    python, _ = python_of_apps
    rules, tasks = manual.block("ACL SETUSER shop"), manual.block("# tasks.py")
    if results == "prefixed":
        rules = re.sub(r"&celery-task\S*", "&shop:*", rules)
        (option,) = re.findall(r"`(result_backend_transport_options=.*?)`", PAGE.read_text())
        tasks += f"app.conf.update({option})\n"
    manual.send(rules.splitlines())
    manual.start_resuming_gateway()
    url = manual.resuming_url.replace("app:APP_", "shop:SHOP_") + "/10"
    manual.environment |= {"REDIS_URL": url, "PATH": f"{Path(python).parent}:{os.environ['PATH']}"}
    (manual.directory / "tasks.py").write_text(tasks)
    manual.run("worker", manual.block("celery --app"))
    client = manual.run("client", f"{python} {ROOT / 'tests/support/cluster/celery_channels.py'}")
    assert client.wait(2 * WAIT_S) == 0, manual.log("client") + manual.log("worker")
    assert [node.call("ACL", "LOG") for node in manual.cluster.nodes] == [[], [], []]


def check_that_writes_survive(manual, url):
    numbers = itertools.count()
    with redis.Redis.from_url(url) as store:

        def write():
            # An election on a busy machine may outlast the time that a node holds a request.
            try:
                store.sadd("written", number := next(numbers))
            except redis.ConnectionError, redis.TimeoutError, redis.ResponseError:
                return False
            written.add(b"%d" % number)
            return True

        written = set()
        manual.cluster.wait_until(write, "a write")
        manual.kill_each_node(lambda: manual.cluster.wait_until(write, "a write"))
        assert len(written) == 4
        assert store.smembers("written") >= written


def test_the_gateway_survives_every_node(manual):
    manual.start_gateway()
    check_that_writes_survive(manual, manual.url)
    log = manual.log("gateway")
    assert "the leader is" in log
    assert "needs a login" not in log
    assert "PASSWORD" not in log


def test_haproxy_survives_every_node(manual):
    manual.start_haproxy(require_tool("haproxy"))
    check_that_writes_survive(manual, manual.url)


def test_one_host_name_with_three_addresses_survives_every_node(manual, monkeypatch):
    resolve = socket.getaddrinfo

    def with_the_name(host, port, *arguments, **options):
        if host != "raftkv.example":
            return resolve(host, port, *arguments, **options)
        nodes = [address.split(":") for address in manual.cluster.addresses]
        return [found for node in nodes for found in resolve(*node, *arguments, **options)]

    monkeypatch.setattr(socket, "getaddrinfo", with_the_name)
    check_that_writes_survive(manual, manual.block("redis://app").strip())


_BROKER_SETTINGS = """
import celery
for scheme, query, use_ssl in [
    ("rediss", "", False), ("redis", "", True), ("rediss", "?ssl_cert_reqs=none", False),
    ("redis", "", False),
]:
    app = celery.Celery(broker=f"{scheme}://app:p%40ss@broker:7/3{query}")
    app.conf.update(broker_transport="raftkv.contrib.celery:Transport", broker_use_ssl=use_ssl)
    one = app.connection().clone()
    for shown in (app.connection().as_uri(), one.as_uri()):  # The first has no transport yet.
        assert shown.endswith("://app:**@broker:7/3"), shown
    assert one.as_uri(include_password=True).endswith("://app:p%40ss@broker:7/3")
    assert (one.hostname, one.port, one.userid, one.password) == ("broker", 7, "app", "p@ss")
    print(int(one.ssl["ssl_cert_reqs"]) if one.ssl else "plain")
"""


def test_celery_s_transport_uses_tls_wherever_it_is_asked_for(python_of_apps):
    command = [python_of_apps[0], "-c", _BROKER_SETTINGS]
    assert subprocess.check_output(command, text=True, cwd=ROOT).split() == ["2", "2", "0", "plain"]
