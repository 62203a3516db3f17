"""CLIENT TRACKING: whoever keeps what it has read is told when to forget it."""

from __future__ import annotations

import random
from typing import Any

import pytest

from raftkv.config.schema import Limits
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.seams import NOT_LEADER
from raftkv.server.push.client_tracking import _KEY_BYTES, _READER_BYTES, Tracking
from tests.support.cases import first_short
from tests.support.cluster.wire import encode
from tests.support.server.harness import Client, FrontEnds, Node, pipeline


def tracked(node: Node, options: str = "") -> Client:
    """A client in RESP3 with tracking on."""
    client = node.client_after("HELLO 3")
    assert client.ask(f"CLIENT TRACKING ON {options}") == b"OK"
    return client


def told(client: Client) -> list[Any]:
    """The keys of each invalidation since the last look; None for all keys."""
    client.node.service.flush_queue.end_turn()
    client.node.service.flush_queue.end_turn()
    messages = client.replies()
    assert all(message[0] == b"invalidate" for message in messages)
    return [message[1] for message in messages]


class TestWhatIsTold:
    def test_tracked_key_is_invalidated_once(self) -> None:
        node = Node()
        client, other = tracked(node), node.client()
        client.ask("GET a")
        client.ask("MGET b c")
        other.ask("SET x 1")
        assert told(client) == []
        other.ask("SET a 1")
        assert told(client) == [[b"a"]]
        other.ask("SET a 2")
        assert told(client) == []
        other.ask("MSET b 1 c 1")
        assert told(client) == [[b"b", b"c"]]

    @pytest.mark.parametrize("how", ["DEL a", "EXPIRE a 0", "RENAME a z", "APPEND a x"])
    def test_any_kind_of_change_invalidates_the_key(self, how: str) -> None:
        node = Node()
        client, other = tracked(node), node.client()
        other.ask("SET a 1")
        client.ask("GET a")
        other.ask(how)
        assert told(client) == [[b"a"]]

    def test_invalidation_for_own_write_follows_the_reply(self) -> None:
        client = tracked(Node())
        client.ask("GET a")
        client.send("SET a 1")
        client.node.replica.turn()
        client.node.service.flush_queue.end_turn()
        assert client.replies() == [b"OK", [b"invalidate", [b"a"]]]

    def test_flushall_invalidates_all_keys(self) -> None:
        node = Node()
        client = tracked(node)
        client.ask("GET a")
        node.client().ask("SET a 1")
        assert told(client) == [[b"a"]]
        node.client().ask("FLUSHALL")
        assert told(client) == [None]

    def test_reads_in_a_transaction_are_tracked(self) -> None:
        node = Node()
        client, other = tracked(node), node.client()
        client.ask("MULTI")
        client.ask("GET a")
        other.ask("SET a 1")
        assert told(client) == [[b"a"]]
        assert client.ask("EXEC") == [b"1"]
        other.ask("SET a 2")
        assert told(client) == [[b"a"]]

    def test_reads_pipelined_after_tracking_on_are_tracked(self, node, client):
        client.ask("HELLO 3")
        client.send(pipeline("CLIENT TRACKING ON", "GET a", "GET b"))
        node.replica.turn()
        node.replica.turn()
        assert client.replies() == [b"OK", None, None]
        node.client().ask("SET b 1")
        assert told(client) == [[b"b"]]

    def test_tracking_off_and_disconnect_stop_invalidations(self) -> None:
        node = Node()
        client, other = tracked(node), node.client()
        client.ask("GET a")
        assert client.ask("CLIENT TRACKING OFF") == b"OK"
        other.ask("SET a 1")
        assert told(client) == []
        assert node.service.push.watches.on_change is None
        gone = tracked(node)
        gone.ask("GET a")
        gone.lose()
        other.ask("SET a 2")
        assert not node.service.push.tracking

    def test_resp2_client_gets_no_invalidations(self, node, client):
        client.ask("CLIENT TRACKING ON")
        client.ask("GET a")
        node.client().ask("SET a 1")
        assert told(client) == []


class TestModes:
    def test_bcast_invalidates_keys_that_match_its_prefixes(self) -> None:
        node = Node()
        client, other = tracked(node, "BCAST PREFIX u: PREFIX v:"), node.client()
        other.ask("MSET u:1 1 w 1 v:1 1")
        assert told(client) == [[b"u:1", b"v:1"]]
        other.ask("SET u:1 2")
        assert told(client) == [[b"u:1"]]
        everything = tracked(node, "BCAST")
        other.ask("SET w 2")
        assert told(everything) == [[b"w"]]
        assert told(client) == []
        client.ask("CLIENT TRACKING OFF")
        other.ask("SET u:1 3")
        assert told(client) == []

    def test_optin_and_optout_follow_client_caching(self) -> None:
        node = Node()
        other = node.client()
        client = tracked(node, "OPTIN")
        client.ask("GET a")
        client.send(pipeline("CLIENT CACHING YES", "GET b", "GET c"))
        node.replica.turn()
        client.replies()
        other.ask("MSET a 1 b 1 c 1")
        assert told(client) == [[b"b"]]
        client = tracked(node, "OPTOUT")
        client.ask("GET a")
        client.send(pipeline("CLIENT CACHING NO", "MULTI", "GET b", "EXEC", "GET c"))
        node.replica.turn()
        node.replica.turn()
        client.replies()
        other.ask("MSET a 1 b 1 c 1")
        assert told(client) == [[b"a", b"c"]]

    def test_redirect_sends_invalidations_to_another_connection(self) -> None:
        node = Node()
        listener, client, other = node.client(), node.client(), node.client()
        number = listener.ask("CLIENT ID")
        listener.ask("SUBSCRIBE __redis__:invalidate")
        client.ask(f"CLIENT TRACKING ON REDIRECT {number}")
        assert client.ask("CLIENT GETREDIR") == number
        client.ask("GET a")
        other.ask("SET a 1")
        node.service.flush_queue.end_turn()
        assert listener.replies() == [[b"message", b"__redis__:invalidate", [b"a"]]]
        client.ask("GET a")
        other.ask("FLUSHALL")
        node.service.flush_queue.end_turn()
        assert listener.replies() == [[b"message", b"__redis__:invalidate", None]]
        listener.lose()
        client.ask("GET a")
        other.ask("SET a 1")
        assert b"broken_redirect" in client.ask("CLIENT TRACKINGINFO")[1]

    @pytest.mark.parametrize("mode", ["", "BCAST"])
    def test_a_resp2_connection_may_be_its_own_target(self, mode: str) -> None:
        node = Node()
        client = node.client()
        number = client.ask("CLIENT ID")
        client.ask(f"CLIENT TRACKING ON REDIRECT {number} {mode}")
        assert client.ask("CLIENT GETREDIR") == number
        client.ask("GET a")
        client.ask("SUBSCRIBE __redis__:invalidate")
        node.client().ask("SET a 1")
        node.service.flush_queue.end_turn()
        assert client.replies() == [[b"message", b"__redis__:invalidate", [b"a"]]]

    def test_a_resp3_connection_that_is_its_own_target_is_told_after_its_replies(self) -> None:
        client = Node().client_after("HELLO 3")
        client.ask(f"CLIENT TRACKING ON REDIRECT {client.ask('CLIENT ID')}")
        assert client.ask_all("GET a", "SET a 1") == [None, b"OK", [b"invalidate", [b"a"]]]

    def test_a_broadcast_tells_of_every_flush_although_its_client_reads_nothing(self) -> None:
        node = Node()
        client, other = tracked(node, "BCAST"), node.client()
        for _ in range(2):
            other.ask("SET a 1")
            assert told(client) == [[b"a"]]
            other.ask("FLUSHALL")
            assert told(client) == [None]


class TestWhenChangesMayBeMissing:
    def test_everything_is_forgotten_without_a_leader(self) -> None:
        cluster = FrontEnds(on_follower="proxy", level="stale")
        client = tracked(cluster["n2"])
        client.ask("GET a")
        cluster.lead(None)
        cluster["n2"].wait(50)
        assert told(client) == [None]
        cluster["n2"].wait(50)
        assert told(client) == []
        # What it reads meanwhile may be old, too.
        client.send("GET a")
        client.replies()
        cluster["n2"].wait(50)
        assert told(client) == [None]
        cluster.lead("n1")
        client.send("GET a")
        client.replies()
        cluster["n2"].wait(50)
        assert told(client) == []

    def test_everything_is_forgotten_on_a_node_that_is_behind(self) -> None:
        node = Node()
        client = tracked(node)
        client.ask("GET a")
        for stale_ms, expected in ((100, []), (60_000, [None]), (None, []), (0, [])):
            node.replica.stale_ms = stale_ms
            node.wait(50)
            assert told(client) == expected

    def test_a_read_that_has_to_find_another_way_loses_no_message(self) -> None:
        node = Node()
        client = tracked(node)
        client.ask("GET a")
        client.send("GET b")
        node.shared.apply([(int(Opcode.SET), b"a", b"1")])
        node.service.flush_queue.end_turn()
        assert client.replies() == []
        node.replica.fail_all(NOT_LEADER)
        node.replica.turn()
        assert client.replies() == [[b"invalidate", [b"a"]], None]

    def test_oldest_keys_are_invalidated_at_the_tracking_memory_limit(self) -> None:
        node = Node()
        client = tracked(node)
        node.service.push.tracking.memory.resize(5000)
        forgotten = []
        for number in range(100):
            client.send(f"GET {number}")
            node.replica.turn()
            node.service.flush_queue.end_turn()
            forgotten += [int(key) for message in client.replies() if message for key in message[1]]
        assert forgotten == list(range(100 - 9))

    @pytest.mark.parametrize(("clients", "is_named"), [(1, True), (250, False)])
    def test_over_a_thousand_keys_are_named_only_to_few_clients(self, clients, is_named) -> None:
        node = Node()
        client, *_ = [tracked(node, "BCAST") for _ in range(clients)]
        words = [word for number in range(1001) for word in (str(number), "x")]
        node.client().ask(encode("MSET", *words))
        assert told(client) == [[word.encode() for word in words[::2]] if is_named else None]


@pytest.mark.parametrize("line", ["ON PREFIX a", "ON BCAST OPTIN", "ON OPTIN OPTOUT", "x", "ON x"])
def test_refusals_change_nothing(line: str) -> None:
    client = Node().client()
    assert client.ask(f"CLIENT TRACKING {line}").startswith("ERR ")
    assert client.ask("CLIENT TRACKINGINFO")[1] == [b"off"]


def test_a_defect_ends_the_connections_that_are_tracked_and_no_others(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    node = Node()
    client, other = tracked(node), node.client()
    client.ask("GET a")

    def fail(*_: object) -> None:
        raise KeyError("planted")

    with monkeypatch.context() as patch:
        patch.setattr(Tracking, "_notify", fail)
        assert other.ask("SET a 1") == b"OK"
    assert client.transport.aborted
    client.lose()
    event, fields = node.observer.events[0]
    assert (event, fields["error"]) == ("tracking_failed", "KeyError('planted')")
    assert fields["traceback"].endswith("KeyError")
    again = tracked(node)
    again.ask("GET a")
    assert other.ask("SET a 2") == b"OK"
    assert told(again) == [[b"a"]]


def counted_bytes(tracking: Tracking) -> int:
    """What the registered keys take, counted anew."""
    return sum(
        len(key) + _KEY_BYTES + _READER_BYTES * len(readers)
        for key, readers in tracking._readers.items()
    )


class Keeper:
    """A client that keeps every string that it has read, and follows what it is told."""

    def __init__(self, node: Node) -> None:
        self.client = tracked(node)
        self.kept: dict[bytes, Any] = {}
        self._asked: list[list[bytes] | None] = []

    def get(self, keys: list[bytes]) -> None:
        """Ask for keys in one piece, some of them after a write."""
        self.client.send(b"".join(encode("MGET", key, key) for key in keys))
        self._asked += [[key] for key in keys]

    def write(self, key: bytes, value: str) -> None:
        """Change a key itself."""
        self.client.send(encode("SET", key, value))
        self._asked.append(None)

    def take(self) -> None:
        """Read what has come, in order."""
        for reply in self.client.replies():
            if isinstance(reply, list) and reply[:1] == [b"invalidate"]:
                for key in self.kept.copy() if reply[1] is None else reply[1]:
                    self.kept.pop(key, None)
            elif (keys := self._asked.pop(0)) is not None and isinstance(reply, list):
                self.kept[keys[0]] = reply[0]


def settle(cluster: FrontEnds) -> None:
    """Let everything arrive that is on its way."""
    for _ in range(30):
        cluster.turn()
        for node in cluster.nodes.values():
            node.network.is_holding = False
            node.network.flush()
            node.wait(50)
    for node in cluster.nodes.values():
        assert node.service.push.tracking.memory.used == counted_bytes(node.service.push.tracking)


@pytest.mark.long_except("?", "1?")
@pytest.mark.parametrize("seed", first_short(range(60), 10))
def test_client_caches_hold_no_stale_values_after_random_operations(seed: int) -> None:
    dice = random.Random(seed)
    level = dice.choice(["linearizable", "linearizable", "stale"])
    cluster = FrontEnds(on_follower="proxy", level=level, limits=Limits(history_revisions=1000))
    keepers = [Keeper(cluster[name]) for name in ("n1", "n2", "n3")]
    if seed % 3 == 0:
        for node in cluster.nodes.values():
            node.service.push.tracking.memory.resize(1500)
    writer = cluster["n1"].client()
    keys = [b"%d" % number for number in range(6)]
    for step in range(300):
        action = dice.random()
        keeper = dice.choice(keepers)
        if action < 0.3:
            keeper.get(dice.sample(keys, dice.randint(1, 4)))
        elif action < 0.4:
            keeper.write(dice.choice(keys), f"own {step}")
        elif action < 0.6:
            writer.send(encode("SET", dice.choice(keys), str(step)))
        elif action < 0.61:
            writer.send("FLUSHALL")
        elif action < 0.65:
            cluster["n1"].replica.fail_all(NOT_LEADER)
        elif action < 0.75:
            network = dice.choice(list(cluster.nodes.values())).network
            network.is_holding = not network.is_holding
            network.flush()
        elif action < 0.9:
            dice.choice(list(cluster.nodes.values())).replica.turn()
        else:
            keeper.take()
    settle(cluster)
    for keeper in keepers:
        keeper.take()
        for key, value in keeper.kept.items():
            assert value == writer_reads(cluster, key), (seed, key)


def writer_reads(cluster: FrontEnds, key: bytes) -> Any:
    """What the store holds."""
    return cluster["n1"].client().ask(encode("GET", key))
