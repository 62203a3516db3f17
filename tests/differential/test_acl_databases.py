"""The rules that bind a user to databases do what they do in Valkey 9.1.

The differences are in docs/reference/redis-differences.md, and each has a test at the end.
"""

import shlex

import pytest

from raftkv.kv.catalog.table import ROWS
from tests.support.cluster.wire import encode
from tests.support.differential.oracles import Oracle
from tests.support.differential.replies import Failed, Simple
from tests.support.server.harness import Node
from tests.support.sweep.examples import examples

pytestmark = pytest.mark.slow

APP = "on nopass ~* &* +@all"
# raftkv asks for more, because these could reveal or change another database's keys.
STRICTER = {
    *("FUNCTION|LOAD", "FUNCTION|DELETE", "FUNCTION|FLUSH", "FUNCTION|RESTORE"),
    *("CLUSTER|COUNTKEYSINSLOT", "MOVE", "COPY"),
}
# These touch no key, so raftkv asks for no database.
HARMLESS = {"LOLWUT", "OBJECT|HELP"}


def plain(reply):
    """Convert a reply of Valkey to the form in which the harness returns ours."""
    if isinstance(reply, list):
        return [plain(one) for one in reply]
    if isinstance(reply, Failed):
        return reply.text
    return reply.text.encode() if isinstance(reply, Simple) else reply


class Both:
    """One connection to Valkey, and one to a node."""

    def __init__(self, valkey):
        self.valkey, self.node = valkey, Node()
        self.ours = self.node.client()
        valkey.pipeline([(b"RESET",), (b"FLUSHALL",), (b"ACL", b"DELUSER", b"app")])
        valkey.call(b"ACL", b"LOG", b"RESET")

    def ask(self, line):
        words = [one.encode() for one in shlex.split(line)] if isinstance(line, str) else line
        return self.ours.ask(encode(*words)), plain(self.valkey.call(*words))

    def same(self, *lines):
        for line in lines:
            ours, theirs = self.ask(line)
            assert ours == theirs, line
        return ours


@pytest.fixture
def both(oracles):
    return Both(oracles(Oracle.VALKEY))


def fields(reply):
    return dict(zip(reply[::2], reply[1::2], strict=True))


def databases_of(user):
    shown = [fields(user), *map(fields, fields(user)[b"selectors"])]
    return [one.get(b"databases", b"alldbs") for one in shown]


@pytest.mark.parametrize(
    "rules",
    [
        *("db=5", "DB=5,3,3", "db=1 db=2", "db=1 alldbs", "db=1 resetdbs", "ResetDBs db=0"),
        *("db=1 reset", "db=16", "db=2147483647", "db=2147483648", "db=+1,01,-0", "'db=1, 2'"),
        *("db=", "db=1,", "db=,1", "db=1,,2", "db=a", "db=1a", "db=-1", "db=-1,", "db=-1,a"),
        *("db+=1", "db", "'db=1 '", "db=" + "9" * 5000, "db=" + "0" * 5000 + "7", "db=1 db=x"),
        *("db=1 (db=2 +get) (+set)", "(resetdbs)", "(db=2 alldbs)", "(db=x)", "(db=1,2 db=3)"),
        "(db=1) clearselectors",
    ],
    ids=lambda rules: rules[:30],
)
def test_rules_are_taken_and_shown_as_in_valkey(both, rules):
    both.same("ACL SETUSER app")
    ours, theirs = both.ask(f"ACL SETUSER app {rules}")
    # Valkey cuts a long rule short in its error.
    assert ours == theirs or (len(rules) > 100 and ours[-30:] == theirs[-30:])
    ours, theirs = both.ask("ACL GETUSER app")
    assert databases_of(ours) == databases_of(theirs)
    ours, theirs = (users[0] for users in both.ask("ACL LIST"))
    if b"db=" not in theirs and b"resetdbs" not in theirs:
        theirs = theirs.replace(b" alldbs", b"")
    assert ours == theirs.replace(b" sanitize-payload", b"")


@pytest.mark.parametrize("rules", ["db=5", "db=0", "db=1,5", "resetdbs", "db=1 (db=5 ~* +@read)"])
@pytest.mark.parametrize("selected", [0, 5])
def test_every_command_needs_the_same_databases(both, rules, selected):
    both.same(f"ACL SETUSER app {APP} {rules}", f"SELECT {selected}")
    differing, compared = set(), 0
    for row in (
        row for row in ROWS if not row.is_container and row.name not in STRICTER | HARMLESS
    ):
        for example in examples(row):
            ours, theirs = both.ask([b"ACL", b"DRYRUN", b"app", *(one.text for one in example)])
            if isinstance(theirs, str):
                continue  # Valkey lacks the command.
            compared += 1
            if (b"access database" in ours + theirs or b"OK" in (ours, theirs)) and ours != theirs:
                differing.add((row.name, ours, theirs))
    assert compared > 500
    assert not differing, sorted(differing)


def test_denials_are_answered_and_logged_as_in_valkey(both):
    both.same(f"ACL SETUSER app {APP} db=4,5", "AUTH app any")
    both.same("PING", "GET a", "KEYS *", "MEMORY USAGE a", "EVAL 'return 1' 0")
    both.same("MULTI", "SET a 1", "EXEC", "SELECT 5", "SET a 1", "MOVE a 3", "MOVE a 99")
    both.same("COPY a b DB 3", "COPY a b DB 4", "MOVE a 4", "SWAPDB 5 6", "SWAPDB 3 5", "FLUSHALL")
    both.same("SWAPDB 4 5", "DBSIZE", "FLUSHDB", "EVAL \"return redis.pcall('SELECT', 3)\" 0")
    both.same("EVAL \"return redis.acl_check_cmd('FLUSHALL')\" 0")
    ours, theirs = (
        [
            [fields(one)[name] for name in (b"reason", b"context", b"object", b"count")]
            for one in log
        ]
        for log in both.ask("ACL LOG 99")
    )
    assert ours == theirs
    assert len(ours) == 10


@pytest.mark.parametrize("line", ["MOVE a 5", "COPY a a DB 5"])
def test_unlike_in_valkey_a_key_cannot_be_fetched_from_another_database(both, line):
    both.same("SET a secret", f"ACL SETUSER app {APP} db=5", "AUTH app any")
    assert both.ask(line) == ("NOPERM No permissions to access database", 1)


def test_unlike_in_valkey_a_refused_select_closes_the_connection(both):
    both.same(f"ACL SETUSER app {APP} db=5", "AUTH app any", "SELECT 3")
    assert both.ours.transport.closed
    assert plain(both.valkey.call(b"PING")) == b"PONG"


def test_unlike_in_valkey_changing_functions_needs_all_databases(both):
    both.same(f"ACL SETUSER app {APP} db=0", "AUTH app any")
    assert both.ask("FUNCTION FLUSH") == ("NOPERM No permissions to access database", b"OK")
