"""Setup that a node answers without a leader, and the leader's check of it, on simulated nodes."""

import ast

import hiredis
import pytest

from raftkv.gateway.resume.leader_watch import Leader
from raftkv.gateway.resume.outage_setup import pending_in, take_answer
from raftkv.resp import gateway_frames as frames
from raftkv.resp.gateway_frames import BATCH_HEAD, encode_frame
from tests.support.cluster.wire import encode, take_replies
from tests.support.repo import GOLDEN
from tests.support.server.harness import Client
from tests.support.server.resumed import ResumedClient
from tests.support.server.simulated import ServedCluster
from tests.support.sim.faults.scenarios import around

OK = b"OK"
LEADER = Leader(None, ("", 0), "", limits=(1 << 26, 1 << 20))
NOTICES = "CLIENT MAINT_NOTIFICATIONS ON"


class Outage:
    """A follower that is cut off, and a client of a gateway that can reach only that node."""

    def __init__(self):
        self.cluster = cluster = ServedCluster()
        cluster.set_user("gateway", "+raft|gateway")
        cluster.set_user("app", "~* &* +@all")
        self.server = cluster.server("follower")
        self.client = ResumedClient(cluster)

    def direct(self, *requests):
        return self.cluster.ask(self.cluster.client("leader"), *requests)

    def begin(self, duration_ms=2100):
        sim = self.cluster.sim
        sim.run_until(sim.converged)
        sim.network.stall(around(sim, {self.server.node.name}))
        sim.run(duration_ms)

    def connect(self, user="gateway", cluster_id=None):
        """Open a link for setup; return the node's reply."""
        self.link, self._reader = Client(self.server), frames.FrameReader()
        cluster_id = cluster_id or self.server.replica.configuration.cluster_id
        setup = f"RAFT GATEWAY SETUP {cluster_id} 6379 10.0.0.9 7"
        return self.cluster.ask(self.link, f"AUTH {user} any", setup)[1]

    def exchange(self, data):
        self.link.send(data)
        self.cluster.sim.run_until(lambda: self.link.transport.written)
        written, self.link.transport.written = self.link.transport.written, bytearray()
        return self._reader.read(bytes(written))

    def set_up(self, *requests):
        """Return the replies that the client gets without the leader."""
        conversation, replies = self.client.conversation, b""
        conversation.queue.unparsed += b"".join(encode(*one.split()) for one in requests)
        assert self.connect() == OK
        state = conversation.saved_state()
        if state and self.exchange(state)[-1][0] != frames.RESTORED:
            return []
        while pending := pending_in(conversation, LEADER, ()):
            answer = self.exchange(batch_of(pending.request))
            if answer[-1][0] != frames.ANSWER:
                break
            replies += take_answer(conversation, answer)
        self.link.lose()
        return take_replies(hiredis.Reader(replyError=str), replies)

    def denials(self, server):
        entries = server.service.context.denials.entries
        return [(one.reason, one.subject, b"addr=10.0.0.9:7 " in one.client) for one in entries]


def batch_of(request, session=0, count=1, kind=frames.BATCH):
    return encode_frame(kind, count, BATCH_HEAD.pack(session, 1, 0) + request)


@pytest.fixture
def outage():
    outage = Outage()
    yield outage
    for server in outage.cluster.servers.values():
        assert not [event for event in server.observer.events if event[0].endswith("_failed")]


@pytest.mark.parametrize("duration_ms", [0, pytest.param(11_000, marks=pytest.mark.slow)])
def test_the_leader_continues_a_setup_and_executes_what_followed_it(outage, duration_ms):
    outage.begin(duration_ms)
    greeting, *replies = outage.set_up("HELLO 3 AUTH app any SETNAME a", NOTICES)
    # A second link continues from the saved state.
    replies += outage.set_up("client setinfo lib-name b", "SELECT 3", "INCR n", "SELECT 4")
    assert (greeting[b"role"], replies) == (b"master", [OK] * 3)
    assert outage.client.conversation.flags == frames.WANTS_NOTICES
    questions = "CLIENT ID", "CLIENT GETNAME", "ACL WHOAMI"
    assert outage.client.ask(*questions) == [1, OK, greeting[b"id"], b"a", b"app"]
    assert outage.direct("SELECT 3", "GET n") == [OK, b"1"]


@pytest.mark.parametrize(
    ("change", "denial"),
    [
        (["ACL SETUSER app resetpass"], ("auth", b"app")),
        (["ACL SETUSER app off"], ("auth", b"app")),
        (["ACL DELUSER app"], ("auth", b"app")),
        (["ACL DELUSER app", "ACL SETUSER app on nopass ~* +@all"], ("auth", b"app")),
        (["ACL SETUSER app -select +select|2"], ("command", b"select")),
    ],
)
def test_leader_executes_nothing_for_a_login_only_a_stale_node_allowed(outage, change, denial):
    outage.begin()
    outage.direct(*change)
    assert outage.set_up("AUTH app any", "SELECT 3", "INCR n") == [OK, OK]
    assert (outage.client.replies(), outage.client.ended) == ([], frames.CLOSE)
    assert outage.direct("SELECT 3", "GET n") == [OK, None]
    assert outage.denials(outage.cluster.server("leader")) == [(*denial, True)]


def test_the_leader_continues_a_setup_whose_password_names_its_user(outage):
    outage.begin()
    assert outage.set_up("AUTH app:any", "SELECT 3", "ACL WHOAMI") == [OK, OK]
    assert outage.client.replies() == [b"app"]


def test_a_password_that_names_a_user_whom_the_node_missed_is_not_admitted_as_default(outage):
    outage.begin()
    outage.direct("ACL SETUSER new on nopass")
    assert outage.set_up("AUTH default new:any", "INCR n") == []
    logged_in, denial = outage.client.replies()
    assert (logged_in, denial[:6]) == (OK, "NOPERM")


def test_a_client_without_a_login_finds_the_default_user_as_the_leader_has_it(outage):
    outage.begin()
    outage.direct("ACL SETUSER default -incr")
    assert outage.set_up("CLIENT SETNAME a", "INCR n") == [OK]
    assert outage.client.replies()[0].startswith("NOPERM")


@pytest.mark.parametrize("owner", ["user", "address"])
@pytest.mark.parametrize(("others", "replies"), [(8, [1]), (9, [])])
def test_the_client_needs_a_place_in_the_leaders_quotas(outage, owner, others, replies):
    outage.begin()
    leader = outage.cluster.server("leader")
    leader.service.client_services.quotas.change(owner, "clients_max", 9, [])
    for _ in range(others):
        outage.cluster.ask(Client(leader, "10.0.0.9"), "AUTH app any")
    assert outage.set_up("AUTH app any", "INCR n") == [OK]
    outage.client.is_resumed = True
    assert outage.client.replies() == replies


def test_an_admitted_client_is_resumed_like_any_other(outage):
    outage.begin()
    outage.set_up("AUTH app any", "SELECT 3")
    outage.client.start()
    outage.direct("ACL SETUSER app -select")
    outage.client.lose()
    assert outage.client.ask("INCR n") == [1]


def test_a_login_that_the_node_does_not_know_is_logged_and_waits_for_the_leader(outage):
    outage.begin()
    outage.direct("ACL SETUSER new on nopass ~* +@all")
    assert outage.set_up("AUTH new any", "SELECT 3") == []
    assert outage.denials(outage.server) == [("auth", b"new", True)]
    assert outage.client.replies() == [OK, OK]


def test_only_the_errors_of_setinfo_do_not_wait_for_the_leader(outage):
    outage.cluster.set_user("app", "-client -select")
    outage.begin()
    outage.direct("ACL SETUSER app +select")
    login, error = outage.set_up("AUTH app any", "CLIENT SETINFO lib-name a", "SELECT 3")
    assert (login, error[:6], outage.client.replies()) == (OK, "NOPERM", [OK])


@pytest.mark.parametrize(("other", "replies"), [("SETNAME b", [OK, OK]), ("GETNAME", [])])
def test_a_batch_is_taken_back_only_if_all_of_it_is_setup(outage, other, replies):
    outage.begin()
    outage.client.lose_answer("CLIENT SETNAME a", f"CLIENT {other}")
    assert outage.set_up() == replies
    assert len(outage.client.pool.to_close) == bool(replies)


@pytest.mark.parametrize("state", ["MULTI", "WATCH k", "CLIENT TRACKING ON BCAST"])
def test_no_state_that_touches_data_is_restored(outage, state):
    outage.client.ask(state)
    outage.begin()
    outage.connect()
    assert [one[0] for one in outage.exchange(outage.client.conversation.saved_state())] == [
        frames.CLOSE
    ]


def test_a_client_that_cannot_be_resumed_keeps_its_link(outage):
    (number,) = outage.client.ask("CLIENT ID")
    assert outage.direct(f"CLIENT TRACKING ON REDIRECT {number}") == [OK]
    outage.client.listen()
    assert outage.set_up("SELECT 3") == []


def test_the_link_executes_nothing_else(outage):
    select = encode("SELECT", 1)
    others = ["GET k", "PING", "INFO", "HELLO SLOTS", "SUBSCRIBE c", "CLIENT SETNAME " + "x" * 5000]
    for data in (
        *(batch_of(encode(*one.split())) for one in others),
        batch_of(select + encode("GET", "k"), count=2),
        batch_of(select, session=1),
        batch_of(select, kind=frames.RESENT),
        encode_frame(frames.BATCH, 1),
    ):
        assert outage.connect() == OK
        ((kind, _, body),) = outage.exchange(data)
        assert (kind, body[:19]) == (frames.CLOSE, b"-ERR Protocol error")


@pytest.mark.slow
def test_only_a_gateway_of_this_cluster_gets_a_link_and_no_more(outage):
    outage.cluster.set_user("app", "-@admin")
    outage.begin(11_000)
    assert outage.connect("app").startswith("NOPERM")
    assert outage.connect(cluster_id="other").endswith("another cluster")
    assert outage.cluster.ask(outage.link, "RAFT GATEWAY INFO")[0].startswith("CLUSTERDOWN no lead")


@pytest.mark.parametrize("obstacle", ["is_witness", "is_new", "is_too_early"])
def test_a_node_without_users_or_below_the_oldest_version_refuses(outage, monkeypatch, obstacle):
    outage.begin()
    if obstacle == "is_new":
        monkeypatch.setattr(type(outage.server.replica), "is_new", True)
    elif obstacle == "is_too_early":
        monkeypatch.setattr(type(outage.server.service.leader_tracker), "is_too_early", True)
    else:
        outage.server.service.leader_tracker.is_witness = True
    assert outage.connect().startswith("NOTAPPLIED")


@pytest.mark.parametrize(("rule", "replies"), [("+select", [b"app"]), ("-select", [])])
def test_a_provisional_state_keeps_its_format(outage, rule, replies):
    outage.cluster.set_user("app", rule)
    state = ast.literal_eval((GOLDEN / "gateway-setup-v7.txt").read_text())
    for frame in [*frames.FrameReader().read(state), (frames.PUSHES, 0, b"")]:
        outage.client.conversation.receive(*frame)
    assert outage.client.ask("ACL WHOAMI") == replies
