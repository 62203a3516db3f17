"""A client that was made and used before a fork, a patch by gevent, or pickling."""

import contextlib
import http.client
import json
import os
import socket
import subprocess
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftkv import Client
from tests.support.cases import long
from tests.support.cluster.one_url import end_group
from tests.support.cluster.processes import WAIT_S, node_environment
from tests.support.cluster.production import ProductionCluster
from tests.support.cluster.wire import url_of
from tests.support.free_ports import free_port
from tests.support.programs import require_application, require_tool
from tests.support.repo import ROOT
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

PYTHON_OF_APPS = os.environ.get("PYTHON_OF_APPS", sys.executable)
PREFIX = os.path.dirname(os.path.dirname(PYTHON_OF_APPS))
PROGRAMS = ROOT / "tests" / "support" / "client"
FORKS = ["requests", "closing", "locks", "dead_parent", "watches", "mirrors", "waiting_calls"]


def run(cluster, scenario, *words, python=sys.executable):
    urls = ",".join(cluster.urls)
    command = [python, PROGRAMS / "process_models.py", scenario, urls, *words]
    done = subprocess.run(
        command, env=node_environment(), capture_output=True, text=True, timeout=90, check=False
    )
    assert (done.returncode, "Traceback" in done.stderr) == (0, False), done.stderr


@pytest.mark.parametrize("hooks", ["no-hooks", *long(["hooks"])])
@pytest.mark.parametrize(
    "scenario",
    [*FORKS, "inherited_connection", "asyncio_after_its_loop", "asyncio_within_its_loop"],
)
def test_a_forked_child_takes_nothing_from_its_parent(production, scenario, hooks):
    run(production, scenario, hooks)


def test_a_child_that_drops_an_asyncio_watch_leaves_it_in_the_parents_loop(cluster):
    # Without TLS, so that the parent gets no sign that its connection has become useless.
    run(cluster, "asyncio_beside_an_idle_child", "hooks")


@pytest.mark.parametrize("scenario", ["dead_parent", "mirrors", "waiting_calls", *long(FORKS[:3])])
def test_greenlets_that_survive_a_fork_take_nothing_from_the_parent(production, scenario):
    require_application("gevent")
    run(production, scenario, "patch-first", python=PYTHON_OF_APPS)


@pytest.mark.parametrize("scenario", ["patched_before_use", "patched_after_use"])
def test_no_call_blocks_other_greenlets_if_gevent_patches_late(production, scenario):
    require_application("gevent")
    run(production, scenario, python=PYTHON_OF_APPS)


@pytest.mark.parametrize("when", ["before_reconnecting", "while_a_thread_starts"])
def test_threads_from_before_the_patch_go_on_without_gevent(production, when):
    require_application("gevent")
    run(production, f"patched_{when}", python=PYTHON_OF_APPS)


@pytest.mark.parametrize("method", ["fork", "forkserver", "spawn"])
def test_a_process_pool_takes_clients_and_dicts_as_arguments(production, method):
    run(production, "pools", method)


def test_the_clients_work_without_the_calls_that_windows_lacks(production):
    run(production, "portable", "no-posix")


# ---------------------------------------------------------------------- servers

WORKERS = 3
REQUESTS = 2000
USERS = [f"{number:04}" for number in range(REQUESTS)]
ACTIONS = 3 * ["append", "read"] + 2 * ["read", "mirror"] + ["append", "modify", "lock", "plain"]
ACTIONS += ["watch", "holds", "append"]

UWSGI = "uwsgi --http-socket {address} --module served_app --processes 3 --virtualenv {prefix}"
UWSGI += " --enable-threads --disable-logging --need-app"
GUNICORN = "gunicorn served_app --bind {address} --workers 3 --timeout 90"
SERVERS = {
    "uwsgi": f"{UWSGI} --master",
    "gunicorn-gevent-preload": f"env PATCH_LATER=1 {GUNICORN} -k gevent --preload",
    "uwsgi-threads": f"{UWSGI} --master --threads 4",
    "uwsgi-no-master": UWSGI,
    "uwsgi-lazy": f"{UWSGI} --master --lazy-apps",
    "uwsgi-gevent": f"env PATCH_LATER=1 {UWSGI} --master --gevent 20 --gevent-monkey-patch",
    "gunicorn-sync": GUNICORN,
    "gunicorn-sync-preload": f"{GUNICORN} --preload",
    "gunicorn-threads": f"{GUNICORN} --threads 4",
    "gunicorn-threads-preload": f"{GUNICORN} --threads 4 --preload",
    "gunicorn-gevent": f"{GUNICORN} -k gevent",
    "gunicorn-gevent-preload-patched": f"env PATCH_FIRST=1 {GUNICORN} -k gevent --preload",
}


@pytest.fixture(scope="module")
def killable(tmp_path_factory):
    with ProductionCluster(tmp_path_factory.mktemp("killable")) as cluster:
        cluster.start_upgraded()
        yield cluster


@pytest.fixture
def store(killable):
    killable.heal()
    with Client(killable.urls, decode=True, deadline_s=WAIT_S) as client:
        client.flushdb()
        client.mset({f"user:{user}": f"value of {user}" for user in USERS})
        yield client


@pytest.fixture
def start(killable, store, tmp_path):
    """Starts a command beside `served_app`; the output is shown if the test fails."""
    environment = node_environment() | {
        "PATH": f"{os.path.dirname(PYTHON_OF_APPS)}:{os.environ['PATH']}",
        "STORE_URLS": ",".join(killable.urls),
        "GATEWAY_URL": url_of(killable.entry("resume")),
        "HOME": str(tmp_path),
    }
    with contextlib.ExitStack() as stack:

        def start(command, **options):
            process = subprocess.Popen(
                command.split(), cwd=PROGRAMS, env=environment, start_new_session=True, text=True,
                **{"stdin": subprocess.DEVNULL, **options},
            )  # fmt: skip
            stack.enter_context(process)
            stack.callback(end_group, process)
            return process

        yield start


def require_uwsgi():
    require_tool(f"{PREFIX}/bin/uwsgi")


def check_load(cluster, store, ask, count):
    """Send mixed requests through a leader kill; `ask` returns a process id and result for each."""
    requests = [(ACTIONS[n % len(ACTIONS)], user) for n, user in enumerate(USERS[:count])]
    workers = set()

    def mirrors_follow(version):
        store.dict("settings")["version"] = version
        current = {}

        def all_follow():
            current.update(ask([("mirror", "")] * 24))
            return list(current.values()) == [version] * WORKERS

        wait_until(all_follow, "every worker's mirror follows", WAIT_S, details=current.__str__)
        workers.update(current)

    mirrors_follow(1)
    with ThreadPoolExecutor(1) as background:
        load = background.submit(ask, requests)
        wait_until(lambda: load.done() or store.llen("appended") > count // 20, "writes", WAIT_S)
        cluster.wait_for_leader().kill()
        answers = load.result()
    mirrors_follow(2)

    holder = int(store.get("startup holder"))
    for (action, user), (pid, result) in zip(requests, answers, strict=True):
        own = f"value of {user}"
        wanted = {"read": own, "plain": own, "watch": own, "mirror": 1, "holds": pid == holder}
        assert result == wanted.get(action, True), (action, user)
    asked = Counter(action for action, _ in requests)
    appended = [user for action, user in requests if action == "append"]
    assert sorted(store.lrange("appended", 0, -1)) == appended
    assert sum(store.dict("totals").values()) == asked["modify"]
    assert sum(map(int, store.mget(store.keys("guarded:*")))) == asked["lock"]
    assert store.exists("startup")
    assert len(workers) == WORKERS


@pytest.mark.long_except("400-uwsgi", "400-gunicorn-gevent-preload")
@pytest.mark.parametrize("server", SERVERS)
@pytest.mark.parametrize("count", [400, REQUESTS])
def test_web_workers_lose_no_write_and_see_no_foreign_value(killable, store, start, server, count):
    require_application("gunicorn, gevent")
    require_uwsgi()
    port = free_port()
    process = start(SERVERS[server].format(address=f"127.0.0.1:{port}", prefix=PREFIX))

    def listens():
        assert process.poll() is None
        with socket.socket() as attempt:
            return attempt.connect_ex(("127.0.0.1", port)) == 0

    def get(request):
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, WAIT_S)) as web:
            web.request("GET", "/" + "/".join(request))
            return json.load(web.getresponse())

    wait_until(listens, "the server listens", WAIT_S)
    with ThreadPoolExecutor(8) as users:
        check_load(killable, store, lambda requests: list(users.map(get, requests)), count)


BUSY_AT_IMPORT = """
import os, time, raftkv, uwsgi
client = raftkv.Client(os.environ["STORE_URLS"])
mirror = client.dict("d").mirror()
client.hset("d", "k", 1)
while "k" not in mirror:
    time.sleep(0.01)
mirror = client.dict("d").mirror()
client.lock("lock", ttl_s=600).acquire()
uwsgi.post_fork_hook = lambda: client.incr("started", mirror["k"])
application = print
"""


@pytest.mark.parametrize("master", ["--master", *long([""])])
def test_uwsgi_starts_every_worker_right_after_the_client_was_busy(store, start, tmp_path, master):
    require_uwsgi()
    (tmp_path / "busy.py").write_text(BUSY_AT_IMPORT)
    start(
        f"uwsgi {master} --processes 8 --enable-threads --socket 127.0.0.1:{free_port()} "
        f"--wsgi-file {tmp_path}/busy.py --virtualenv {PREFIX}"
    )
    wait_until(lambda: store.get("started") == "8", "every worker starts", WAIT_S)


THREADS_AFTER_FORK = """
import os, threading, time, raftkv, uwsgi
client = raftkv.Client(os.environ["STORE_URLS"])
client.lock("lock", ttl_s=600).acquire()

def wait_for_many_locks():
    for lock in [threading.Lock() for _ in range(2000)]:
        lock.acquire()
        lock.acquire(timeout=1e-5)

def start():
    threads = [threading.Thread(target=wait_for_many_locks) for _ in range(4)]
    [one.start() for one in threads]
    [one.join() for one in threads]
    client.incr("started")

uwsgi.post_fork_hook = start
application = print
"""


def test_a_worker_of_uwsgi_inherits_no_waiting_thread_that_breaks_its_locks(store, start, tmp_path):
    require_uwsgi()
    (tmp_path / "threads.py").write_text(THREADS_AFTER_FORK)
    start(
        f"uwsgi --processes 2 --enable-threads --socket 127.0.0.1:{free_port()} "
        f"--wsgi-file {tmp_path}/threads.py --virtualenv {PREFIX}"
    )
    wait_until(lambda: store.get("started") == "2", "every worker starts", WAIT_S)


@pytest.mark.long
def test_celery_workers_lose_no_write_and_see_no_foreign_value(killable, store, start):
    require_application("celery")
    start("env WITH_CELERY=1 celery --app served_app:celery worker --pool prefork --concurrency 3")
    pipe = subprocess.PIPE
    sender = start("env WITH_CELERY=1 python served_app.py", stdin=pipe, stdout=pipe)

    def ask(requests):
        print(json.dumps(requests), file=sender.stdin, flush=True)
        return json.loads(sender.stdout.readline())

    check_load(killable, store, ask, count=400)
