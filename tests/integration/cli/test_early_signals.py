"""A node handles its signals while it loads, recovers and exits, not only while it serves."""

import signal

import pytest

from tests.support.cluster.processes import RealCluster

pytestmark = pytest.mark.slow

# A node that sends itself a signal at a chosen moment.
SIGNALLED_NODE = """
import atexit, os, runpy, sys

def send():
    os.kill(os.getpid(), int(os.environ["SIGNAL"]))

def before(event, arguments):
    if moment == "import":
        is_due = event == "import" and arguments[0] == "click"
    else:
        is_due = event == "open" and str(arguments[0]).endswith("identity")
    if is_due:
        send()

moment = os.environ["MOMENT"]
atexit.register(send) if moment == "exit" else sys.addaudithook(before)
runpy.run_module("raftkv", run_name="__main__")
"""


@pytest.fixture
def node(tmp_path):
    (tmp_path / "signalled_node.py").write_text(SIGNALLED_NODE)
    with RealCluster(tmp_path, size=1) as cluster:
        (node,) = cluster.nodes
        cluster.start()
        node.call("SET", "k", "v")
        node.stop()
        node.module = "signalled_node"
        yield node


@pytest.mark.parametrize("moment", ["import", "recovery", "exit"])
def test_a_reload_never_ends_a_node(node, moment):
    node.environment = {"MOMENT": moment, "SIGNAL": str(signal.SIGHUP.value)}
    node.cluster.start()
    assert node.call("GET", "k") == b"v"
    assert node.stop() == 0


@pytest.mark.parametrize(
    ("moment", "number"), [("import", signal.SIGTERM), ("recovery", signal.SIGINT)]
)
def test_a_stop_before_the_node_serves_is_a_clean_exit(node, moment, number):
    node.environment = {"MOMENT": moment, "SIGNAL": str(number.value)}
    assert node.run_to_exit()[0] == 0
    node.module = "raftkv"
    node.cluster.start()
    assert node.call("GET", "k") == b"v"


def test_a_reload_while_serving_reads_the_files(tmp_path):
    (tmp_path / "patient_node.py").write_text(
        "import runpy, raftkv.node.node\n"
        "raftkv.node.node.RELOAD_POLL_S = 3600\n"
        "runpy.run_module('raftkv', run_name='__main__')\n"
    )
    with RealCluster(tmp_path, size=1) as cluster:
        (node,) = cluster.nodes
        node.module = "patient_node"
        cluster.start()
        cluster.peer_secret.write_text("s" * 64)
        node.signal(signal.SIGHUP)
        cluster.wait_until(lambda: "credentials_changed" in node.log_since_start(), "a reload")
        assert node.stop() == 0
