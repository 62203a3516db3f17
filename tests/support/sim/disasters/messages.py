"""The story of logged messages; `tests.support.sim.disasters.run --messages` tells it.

Unlike the other stories, it gives the nodes their servers. Publishers number their messages, so
each subscriber must see consecutive numbers from its subscription to the end, unless it is closed.
"""

import random

import hiredis
import pytest

from raftkv.gateway.resume import conversation
from raftkv.gateway.resume.session_pool import SessionPool
from raftkv.kv.state.local import recent_messages
from raftkv.resp import gateway_frames as frames
from raftkv.server.push import event_delivery
from tests.support.cluster.wire import take_replies
from tests.support.server.harness import Client
from tests.support.server.simulated import Servers
from tests.support.sim.cluster import Violation
from tests.support.sim.disasters.life import Mixture, converge, start
from tests.support.sim.disasters.role_checks import RoleChecks
from tests.support.sim.disasters.stories import suffer
from tests.support.sim.time_limits import CONVERGE_MS

MESSAGE_GOALS = (
    "messages_checked", "subscribers_resumed", "subscribers_moved", "subscribers_not_resumed",
    "subscribers_told_of_a_gap", "messages_resent",
)  # fmt: skip
_MIXTURES = (Mixture(3), Mixture(3), Mixture(5), Mixture(2, 1), Mixture(3, 0, 1))
_SUBSCRIBE = b"SUBSCRIBE c\r\nSSUBSCRIBE c\r\nPSUBSCRIBE *:set\r\n"
# Each announces the numbers `a` and `b`.
_PUBLISH = (
    "MULTI\r\nPUBLISH c {a}\r\nSPUBLISH c {b}\r\nEXEC\r\n",
    "MULTI\r\nSET {a} x PX 50\r\nPUBLISH c {b}\r\nEXEC\r\n",
    "EVAL \"for i = 1, 2 do redis.call('PUBLISH', 'c', ARGV[i]) end\" 0 {a} {b}\r\n",
    "MSET {a} x {b} x\r\n",
    "PUBLISH c {a}\r\n",
)


class Story:
    """The servers and the clients of one cluster."""

    def __init__(self, run, cluster, dice):
        self.cluster, self.dice, self.counts = cluster, dice, run.counts
        self.pool = SessionPool(lambda: None)
        self.publishers, self.subscribers = [], []
        self.is_running = True
        self.server_of = Servers(cluster).of

    def begin(self):
        self.cluster.run(300)
        client, replies = Client(self.server_of(self.cluster.leader())), []
        client.send("CONFIG SET durable-pubsub yes notify-keyspace-events E$")
        client.send("RAFT GATEWAY OPEN 100")
        self.cluster.run_until(lambda: replies.extend(client.replies()) or len(replies) == 2)
        self.pool.add(replies[1], 0)
        converge(self.cluster)
        self.publishers = [Publisher(self, name) for name in range(3)]
        self.subscribers = [Subscriber(self, is_direct=number < 2) for number in range(5)]


class Connection:
    """A client of a node, or of a gateway that sometimes loses its link; it acts every few ms."""

    def __init__(self, story, *, is_direct=False):
        self.story, self.is_direct = story, is_direct
        self.open()
        self._poll()

    def open(self):
        self.link = self.node = None
        self.conversation = conversation.Conversation(self.story.pool)
        self.conversation.queue.set_limits(1 << 26, 1 << 20)
        self._replies = hiredis.Reader(replyError=str)

    def _poll(self):
        story = self.story
        story.cluster.world.after(story.dice.uniform(5, 100), self._poll)
        leader, node = story.cluster.leader(), self.node
        if self.link is None:
            node = story.dice.choice(story.cluster.data_nodes()) if self.is_direct else leader
            if node is not None and node.alive and not (node.is_frozen or node.is_witness):
                node.guarded(lambda: self._connect(node))
            return
        is_dead = not node.alive or node.replica is not self.link.node.replica
        is_cut = story.is_running and story.dice.random() < 0.04
        data = self.link.transport.written
        self.link.transport.written = bytearray()
        is_closed = self._read(data[: story.dice.randint(0, len(data))] if is_cut else data)
        has_moved = not self.is_direct and leader not in (None, node)
        if is_dead or is_cut or is_closed or has_moved or self.link.transport.closed:
            if not is_dead:
                node.guarded(self.link.lose)
            self.link = None
            if is_closed or self.is_direct or self.conversation.link_lost(0):
                self.closed()
        elif not (node.is_frozen or self.is_direct or self._awaits_node):
            node.guarded(self._send_batch)

    def _connect(self, node):
        server = self.story.server_of(node)
        if self.is_direct:
            # A node with a new disk learns of the setting from its leader.
            if server.service.context.table.logs_messages:
                self.link, self.node = Client(server), node
                self.link.send(self.next_requests())
        elif server.service.leader_tracker.leads:
            self._has_moved = node is not self.node
            self.link, self.node, self._frames = Client(server), node, frames.FrameReader()
            cluster_id = node.replica.configuration.cluster_id
            announced = f"{frames.PROTOCOL} g 30000"
            self.link.send(f"RAFT GATEWAY CONNECT {cluster_id} 1 10.0.0.9 7 1 {announced}")
            assert self.link.replies() == [b"OK"]
            state = self.conversation.saved_state()
            self._awaits_node = bool(state)
            if state:
                self.link.send(state)

    def _send_batch(self):
        talk = self.conversation
        if not talk.queue.fill():
            talk.queue.unparsed += self.next_requests()
        if talk.queue.fill():
            self.story.counts["messages_resent"] += bool(talk.batch) and type(self) is Publisher
            batch, self._awaits_node = talk.batch or talk.begin(self.story.pool.lend(0, None)), True
            self.link.send(talk.frames_of(batch, self.story.cluster.world.now_ms / 1000))

    def _read(self, data):
        """Pass on what has arrived; return whether the node has closed the client."""
        output, is_closed, counts = data, False, self.story.counts
        if not self.is_direct:
            output = bytearray()
            for kind, count, body in self._frames.read(bytes(data)):
                if kind == frames.CLOSE:
                    output += self.conversation.last_replies(body, has_ended=count > 0)
                    is_closed = True
                elif kind != frames.RESTORED:
                    output += self.conversation.receive(kind, count, body)
                elif self.conversation.subscriptions:
                    counts["subscribers_resumed"] += 1
                    counts["subscribers_moved"] += self._has_moved
                self._awaits_node &= kind not in (frames.ANSWER, frames.RESTORED)
        return any([*map(self.received, take_replies(self._replies, output)), is_closed])


class Publisher(Connection):
    def __init__(self, story, name):
        self.name, self.sent, self.acknowledged = name, 0, 0
        super().__init__(story)

    def next_requests(self):
        if not self.story.is_running:
            return b""
        requests, first = self.story.dice.choice(_PUBLISH), self.acknowledged + 1
        self.sent = first + ("{b}" in requests)
        self._awaited = requests.count("\n")
        return requests.format(a=f"{self.name}:{first}", b=f"{self.name}:{first + 1}").encode()

    def received(self, reply):
        self._awaited -= 1
        if isinstance(reply, str):
            assert reply.startswith("NOTAPPLIED"), reply
            self.sent = self.acknowledged
        elif not self._awaited:
            self.acknowledged = self.sent

    def closed(self):
        raise Violation(f"publisher {self.name} was closed", invariant="publishers_are_resumed")


class Subscriber(Connection):
    """Subscribes anew when it is closed.

    Attributes:
        old: For each publisher, the last number that it must not get any more.
        due: The last number that it need not get any more; None until it has subscribed.
    """

    def open(self):
        super().open()
        self.old = self.due = None

    def next_requests(self):
        if self.old is not None:
            return b"PING\r\n" * (self.story.dice.random() < 0.1)
        # A leader may have been deposed without knowing it.
        is_sure = not self.node.replica.is_leader
        self.old = [one.acknowledged * is_sure for one in self.story.publishers]
        return _SUBSCRIBE

    def received(self, reply):
        if isinstance(reply, str):
            self.story.counts["subscribers_told_of_a_gap"] += "were lost" in reply
            return True
        if reply[0] == b"psubscribe":
            self.due = [one.sent for one in self.story.publishers]
        elif reply[0].endswith(b"message") and reply[-1][:1].isdigit():  # Faults set keys too.
            name, number = map(int, reply[-1].split(b":"))
            if number <= self.old[name]:
                raise Violation(
                    f"{reply} after {self.old}", invariant="no_message_is_old_or_repeated"
                )
            self.old[name] = number
            if self.due is not None:
                if number > self.due[name] + 1:
                    raise Violation(f"{reply} after {self.due}", invariant="no_message_is_skipped")
                self.due[name] = max(self.due[name], number)
            self.story.counts["messages_checked"] += 1
        return False

    def closed(self):
        self.story.counts["subscribers_not_resumed"] += not self.is_direct
        self.open()

    def has_all(self):
        publishers = self.story.publishers
        return self.due and all(
            one.sent == one.acknowledged <= self.due[one.name] for one in publishers
        )


def with_messages(run):
    """Subscribers get every message once and in order under all faults, or are closed."""
    dice = random.Random(f"messages of seed {run.seed}")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(conversation, "LOSSES_MAX", 10**6)
        if dice.random() < 0.25:
            patch.setattr(recent_messages, "RECENT_BYTES_MAX", 2000)
        if dice.random() < 0.5:
            # Positions then fall inside entries.
            patch.setattr(event_delivery, "_TURN_EVENTS_MIN", 1)
        cluster = run.cluster(dice.choice(_MIXTURES).roles, run.mix)
        RoleChecks(cluster)
        story = Story(run, cluster, dice)
        start(cluster)
        story.begin()
        suffer(run, cluster, 12_000, changes_members=False)
        cluster.run(1000)
        story.is_running = False
        converge(cluster)
        cluster.run_until(
            lambda: all(map(Subscriber.has_all, story.subscribers)),
            CONVERGE_MS,
            invariant="no_message_is_skipped",
        )
