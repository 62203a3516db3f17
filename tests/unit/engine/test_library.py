"""PySyncObj does the work that the manual says, and stays usable for the rest of the process."""

import ast
import re
import subprocess
import sys
from pathlib import Path

import pysyncobj
import pytest

from raftkv.engine import library
from raftkv.engine.messages import Append
from tests.support.engine.harness import CoreCluster, core
from tests.support.free_ports import free_port
from tests.support.repo import ROOT, modules

PACKAGE = str(Path(pysyncobj.__file__).parent)

# For each duty: the library's method, and a part of the statement in it that does the work.
DUTIES = {
    "grants votes": ("__onMessageReceived", "'type': 'response_vote'"),
    "counts votes": ("__onMessageReceived", "__votesCount +="),
    "appends the no-op": ("__onBecomeLeader", "__raftLog.add"),
    "appends proposals": ("_checkCommandsToApply", "__raftLog.add"),
    "rejects a gap": ("__onMessageReceived", "(node, success=False, reset=True)"),
    "rejects a conflict": ("__onMessageReceived", "nextNodeIdx=prevLogIdx"),
    "truncates": ("__onMessageReceived", "__deleteEntriesFrom"),
    "appends on a follower": ("__onMessageReceived", "__raftLog.add"),
    "commits on a follower": ("__onMessageReceived", "min(leaderCommitIndex"),
    "acknowledges": ("__onMessageReceived", "nextNodeIdx, success=True"),
    "records acknowledgements": ("__onMessageReceived", "__raftMatchIndex[node] ="),
    "applies": ("__applyLogEntries", "__raftLastApplied +="),
    "reports success": ("__applyLogEntries", "SUCCESS"),
    "reports a discarded proposal": ("__applyLogEntries", "DISCARDED"),
}


def fail_over(cluster):
    """A's last write is lost with its leadership, and replaced by B's."""
    cluster.isolate("A")
    cluster.propose("A", b"lost", "lost")
    cluster.elect("B", only="BC")
    cluster.propose("B", b"kept", "kept")
    cluster.settle(only="BC")
    # Beyond the end of A's log.
    cluster.inject("B", "A", Append(2, 1, 0, 4, 2, False, []))
    cluster.connect("A", "B")
    cluster.settle()
    cluster.beat(n=2)
    assert [cluster[name].applied() for name in "ABC"] == [[b"kept"]] * 3


@pytest.fixture(scope="module")
def executed():
    """The statements of the library that a running cluster executes, with their functions."""
    lines = set()

    def trace(frame, event, _argument):
        if not frame.f_code.co_filename.startswith(PACKAGE):
            return None
        if event == "line":
            lines.add((frame.f_code.co_filename, frame.f_lineno))
        return trace

    cluster = CoreCluster.led_by_first("ABC")
    previous = sys.gettrace()
    sys.settrace(trace)
    try:
        fail_over(cluster)
    finally:
        sys.settrace(previous)
    return {
        statement: function.name
        for path in {path for path, _ in lines}
        for function in ast.walk(ast.parse(Path(path).read_text("utf-8")))
        if isinstance(function, ast.FunctionDef)
        for statement in ast.walk(function)
        if isinstance(statement, ast.stmt) and (path, statement.lineno) in lines
    }


@pytest.mark.parametrize("duty", DUTIES)
def test_library_performs_duty(executed, duty):
    method, text = DUTIES[duty]
    simple = [one for one, name in executed.items() if name == method and not hasattr(one, "body")]
    assert any(text in ast.unparse(statement) for statement in simple)


def test_library_executes_150_statements_after_startup(executed):
    print(len(executed), "statements")
    assert len(executed) >= 150


def test_engine_page_names_existing_tests_and_methods():
    page = (ROOT / "docs/internals/engine.md").read_text("utf-8")
    tests = "".join(path.read_text("utf-8") for path in Path(__file__).parent.glob("*.py"))
    assert not [name for name in re.findall(r"`(test_\w+)`", page) if f"def {name}(" not in tests]
    assert not [method for method, _ in DUTIES.values() if f"`{method}`" not in page]


def test_one_module_uses_private_names_and_all_exist():
    sources = {name: path.read_text("utf-8") for name, path in modules().items()}
    private = re.compile(r"_SyncObj__|_applyCommand|_checkCommandsToApply|_onTick")
    assert [name for name, text in sources.items() if private.search(text)] == [library.__name__]
    used = set(re.findall(r"_SyncObj(__\w+)", sources[library.__name__]))
    original = Path(pysyncobj.syncobj.__file__).read_text("utf-8")
    assert used <= set(re.findall(r"self\.(__\w+)", original))


def test_another_release_fails_at_import(monkeypatch):
    monkeypatch.setattr(library, "VERSION", "0.3.18")
    with pytest.raises(ImportError, match=r"0\.3\.17, found 0\.3\.18"):
        library._load_private_copy()


def test_library_uses_clock_and_random_source_of_step():
    core(now_ms=123_000)
    assert library._LIBRARY.monotonicTime() == 123.0
    assert library._LIBRARY.random is library.STEP_ENV


NEIGHBOUR = """
import importlib, sys
from pysyncobj import SyncObj, SyncObjConf
from pysyncobj.batteries import ReplDict
from pysyncobj.dns_resolver import globalDnsResolver

def start(own, other):
    data = ReplDict()
    conf = SyncObjConf(journalFile=f"{sys.argv[1]}/{own}", dnsCacheTime=7)
    return SyncObj(own, [other], conf, consumers=[data]), data

one, other = sys.argv[2:4]
_early, before = start(one, other)
from tests.support.engine.harness import CoreCluster
for name in sys.argv[4:]:
    importlib.import_module(name)
CoreCluster.led_by_first("ABC")
assert 7 in vars(globalDnsResolver()).values()
_late, after = start(other, one)
before.set("a", {1}, sync=True, timeout=60)
after.set("b", {2}, sync=True, timeout=60)
print(after.rawData())
"""


@pytest.mark.slow
def test_other_syncobj_replicates_after_importing_raftkv(tmp_path):
    addresses = [f"127.0.0.1:{free_port()}" for _ in range(2)]
    names = [name for name in modules() if not re.search(r"__main__|contrib|compiler\.hook", name)]
    command = [sys.executable, "-c", NEIGHBOUR, tmp_path, *addresses, *names]
    done = subprocess.run(
        command, cwd=ROOT, capture_output=True, text=True, timeout=180, check=False
    )
    assert done.stdout == "{'a': {1}, 'b': {2}}\n", done.stderr
