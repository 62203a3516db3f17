"""Search indexes in the exports, imports, comparisons and restores of real clusters."""

import json
from pathlib import Path

import pytest

from raftkv.cli.commands.restore.in_place_report import InPlaceReport
from tests.support.cli.rdb import SCHEMA, log_of
from tests.support.cli.runner import run_command
from tests.support.cluster.processes import RealCluster
from tests.support.cluster.wire import ReplyError, Wire

pytestmark = pytest.mark.slow

SEARCH = "FT.SEARCH i @t:ada NOCONTENT"
REDEFINE = "FT.DROPINDEX i; FT.CREATE i SCHEMA n NUMERIC"


class Node:
    def __init__(self, address):
        self.address = address

    def send(self, lines):
        with Wire(self.address) as wire:
            replies = [wire.call(*line.split()) for line in lines.split(";")]
        assert not [one for one in replies if isinstance(one, ReplyError)]
        return replies[-1]

    def run(self, line, code=0, **options):
        result = run_command([*line.split(), "-n", self.address], catch_exceptions=False, **options)
        assert result.exit_code == code, result.stdout + result.stderr
        return result.stdout + result.stderr


def started(directory):
    with RealCluster(directory, size=1) as cluster:
        cluster.start_upgraded()
        yield Node(cluster.wait_for_leader().client)


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    yield from started(tmp_path_factory.mktemp("cluster"))


@pytest.fixture
def other(tmp_path_factory):
    yield from started(tmp_path_factory.mktemp("other"))


@pytest.fixture
def node(running, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    running.send(f'FLUSHALL; FT.CREATE i {SCHEMA}; JSON.SET a:1 $ {{"t":"ada"}}; SELECT 3; SET k v')
    return running


@pytest.mark.parametrize("file", ["f.jsonl", "f.resp", "f.rdb"])
def test_an_export_brings_an_index_back_but_replaces_none(node, file):
    node.run(f"export {file}")
    node.send("FLUSHALL")
    assert 'missing   index "i"' in node.run(f"import --compare {file}", 1)
    for _ in range(2):
        assert "search indexes: 1" in node.run(f"import {file}")
    assert node.send(SEARCH) == [1, b"a:1"]
    assert node.run(f"import --compare {file}") == "equal: 2 keys, search indexes: 1\n"
    node.send(REDEFINE)
    assert "index i: the cluster has a different" in node.run(f"import {file}", 1)
    assert 'value     index "i"' in node.run(f"import --compare {file}", 1)


@pytest.mark.parametrize("file", ["f.jsonl", "f.resp", "f.rdb"])
def test_an_export_brings_an_alias_back_but_moves_none(node, file):
    node.send("FT.ALIASADD books i")
    node.run(f"export {file}")
    node.send("FLUSHALL")
    for _ in range(2):
        node.run(f"import {file}")
    assert node.send("FT.SEARCH books @t:ada NOCONTENT") == [1, b"a:1"]
    node.run(f"import --compare {file}")
    node.send("FT.CREATE j SCHEMA t TAG; FT.ALIASUPDATE books j")
    assert "books: in the cluster, this name stands for a" in node.run(f"import {file}", 1)
    assert 'value     index "books"' in node.run(f"import --compare {file}", 1)


def test_a_snapshot_a_scan_and_a_backup_export_the_same(node):
    node.send("FT.ALIASADD books i")
    node.run("backup create past")
    node.run("export store")
    node.run("export scan --consistency key")
    run_command(["export", "backup", "--backup", "past"])
    assert len({Path(name).read_text() for name in ("store", "scan", "backup")}) == 1
    assert json.loads(run_command(["backup", "inspect", "past", "--json"]).stdout)["indexes"] == [
        "i"
    ]


def test_selections_and_restricted_users_name_what_they_omit_and_succeed(node):
    assert "omit the search indexes: i" in node.run("export some --match a:*")
    node.send("FT.CREATE own PREFIX 1 a: SCHEMA t TAG; ACL SETUSER ann on >pw ~a:* +@read +select")
    node.send("ACL SETUSER ann +function|list")
    told = node.run("export --user ann", env={"RAFTKV_PASSWORD": "pw"})
    assert "search index i: not exported" in told
    assert '{"key": "own", "type": "index"' in told


def test_a_live_import_copies_indexes_with_database_0(node, other):
    node.send("FT.ALIASADD books i")
    command = f"import redis://{node.address}"
    assert "index i: only database 0" in other.run(f"{command} --db 0 --into 1")
    other.run(f"{command} --db 3 --into 0")
    assert other.send("FT._LIST") == []
    other.send("FLUSHALL")
    other.run(f"{command} --db 0")
    other.run(f"{command} --db 0 --compare")
    assert other.send(SEARCH.replace(" i ", " books ")) == [1, b"a:1"]
    other.send(REDEFINE)
    assert "a different index" in other.run(f"{command} --keep-existing")


def test_an_unsupported_index_fails_an_import_that_copies_the_rest(node):
    log = log_of("FT._CREATEIFNX odd FILTER 1 SCHEMA t TAG", "SET odd v")
    for command in ("import --aof", "import --aof --compare --keep-existing"):
        assert "odd: raftkv does not support the option FILTER" in node.run(command, 1, input=log)
    assert node.send("GET odd") == b"v"


@pytest.mark.parametrize(
    "change",
    [
        "FLUSHALL",
        f"{REDEFINE}; FT.CREATE new SCHEMA t TAG; FT.ALIASADD books i",
        "FT.CREATE new SCHEMA t TAG; FT.ALIASUPDATE books new; FT.ALIASADD other i",
        "FT.DROPINDEX i; FT.CREATE books SCHEMA t TAG; FT.ALIASADD i books",
    ],
)
def test_a_restore_in_place_and_its_undo_bring_their_indexes_and_aliases_back(node, change):
    node.send("FT.ALIASADD books i")
    node.run("export before")
    node.run("backup create past")
    node.send(change)
    node.run("export changed")
    assert "index" not in node.run("restore past --in-place --db 3 --dry-run")
    assert "Search index to" in node.run("restore past --in-place --yes")
    assert (node.send("FT._LIST"), node.send(SEARCH)) == ([b"i"], [1, b"a:1"])
    node.run("import --compare before")
    (undo,) = Path().glob("raftkv-undo-*")
    node.run(f"restore {undo} --in-place --yes --json")
    node.run("import --compare changed")


def test_a_restore_in_place_keeps_an_index_that_its_undo_lacks(node, monkeypatch):
    node.run("backup create past")
    node.send("FT.DROPINDEX i; FT.CREATE i SCHEMA t TAG")
    monkeypatch.setattr(InPlaceReport, "backup", lambda *_, **__: node.send(REDEFINE))
    assert "index i: it has changed since" in node.run("restore past --in-place --yes", 1)
    assert "NUMERIC" in str(node.send("FT.INFO i"))
    assert "VECTOR" not in str(node.send("FT.INFO i"))


def test_a_restore_of_keys_names_their_missing_index(node):
    node.run("backup create past")
    node.send("FLUSHALL")
    assert "index i: --keys copies no index" in node.run("restore past --keys a:*")
