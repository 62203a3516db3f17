"""How many hashes a crowd of logins costs, as at a new leader."""

from __future__ import annotations

from collections import deque

import pytest

from raftkv.config.limits import Limits
from raftkv.server.auth import logins
from raftkv.server.auth.logins import WRONG_PASSWORD
from tests.support.server.harness import Node

pytestmark = pytest.mark.usefixtures("cheap_passwords")


class SlowHasher:
    """A node whose password checks end only in `finish`."""

    def __init__(self, **options):
        self.node = Node(**options)
        self.admin = self.node.client()
        for name in ("app", "web"):
            assert self.admin.ask(f"ACL SETUSER {name} on >{name}-pw +@all") == b"OK"
        self.jobs = deque()
        self.node.service.client_services.logins._worker = self

    def submit(self, job, done):
        self.jobs.append((job, done))

    def begin(self, credentials, address="10.0.0.1"):
        client = self.node.client(address)
        client.send(f"AUTH {credentials}")
        self.node.replica.turn()
        return client

    def finish(self):
        """Run all checks, and return their number."""
        count = 0
        while self.jobs:
            job, done = self.jobs.popleft()
            done(job())
            count += 1
        self.node.service.turn_ended()
        return count


@pytest.fixture
def hasher():
    return SlowHasher()


@pytest.mark.parametrize("addresses", [1, 50])
def test_a_pool_costs_one_hash_per_user(hasher, addresses):
    clients = [
        hasher.begin(f"{name} {name}-pw", f"10.0.0.{number % addresses}")
        for number in range(100)
        for name in ("app", "web")
    ]
    assert hasher.finish() == 2
    assert [client.replies() for client in clients] == [[b"OK"]] * 200
    assert [client.ask("ACL WHOAMI") for client in clients[-2:]] == [b"app", b"web"]


def test_a_pool_with_an_old_password_costs_its_neighbour_one_hash(hasher):
    stale = [hasher.begin("web old") for _ in range(200)]
    client = hasher.begin("app app-pw")
    assert hasher.finish() == 2
    assert client.replies() == [b"OK"]
    assert [one.replies() for one in stale] == [[WRONG_PASSWORD]] * 200
    assert hasher.node.service.statistics.denied_logins == 200


def test_each_wrong_password_costs_a_hash_and_a_delay(hasher, monkeypatch):
    waits = []
    monkeypatch.setattr(logins, "_REST_S", 0.123)
    hasher.node.service.flush_queue.call_later = lambda seconds, _: waits.append(seconds)
    hasher.begin("app app-pw")
    guesses = ["web app-pw", "appapp -pw", "nobody app-pw", *(f"app {n}" for n in range(17))]
    clients = [hasher.begin(guess) for guess in guesses]
    assert hasher.finish() == 21
    assert waits.count(0.123) == 20
    assert max(waits) == logins._PAUSE_S_MAX
    assert [client.replies() for client in clients] == [[WRONG_PASSWORD]] * 20


@pytest.mark.parametrize("change", ["SETUSER app resetpass", "SETUSER app off", "DELUSER app"])
def test_a_check_that_began_before_a_revocation_admits_nobody(hasher, change):
    clients = [hasher.begin("app app-pw")]
    check = hasher.jobs.pop()
    hasher.admin.send(f"ACL {change}")
    hasher.finish()
    hasher.node.replica.turn()
    assert hasher.admin.replies() in ([b"OK"], [1])
    clients.append(hasher.begin("app app-pw"))
    hasher.jobs.append(check)
    hasher.finish()
    assert [client.replies() for client in clients] == [[WRONG_PASSWORD]] * 2


@pytest.mark.parametrize("name", ["app", "new"])
def test_a_check_that_began_before_a_password_was_added_does_not_refuse_it(hasher, name):
    hasher.begin(f"{name} next")
    check = hasher.jobs.pop()
    hasher.admin.send(f"ACL SETUSER {name} on >next")
    hasher.finish()
    hasher.node.replica.turn()
    assert hasher.admin.replies() == [b"OK"]
    client = hasher.begin(f"{name} next")
    hasher.jobs.append(check)
    hasher.finish()
    assert client.replies() == [b"OK"]


def test_guesses_of_clients_that_have_left_are_logged_and_not_hashed(hasher):
    hasher.begin("app app-pw")
    hasher.finish()
    for number in range(100):
        hasher.begin(f"app {number}").lose()
    hasher.begin("web web-pw").lose()
    assert hasher.finish() == 1
    assert hasher.node.service.statistics.denied_logins == 100


def test_a_client_that_leaves_during_its_login_takes_no_place_of_its_user():
    hasher = SlowHasher(limits=Limits(user_clients_max=1))
    hasher.admin.lose()
    hasher.begin("app app-pw").lose()
    hasher.finish()
    client = hasher.begin("app app-pw")
    assert client.replies() == [b"OK"]


class TestUserInPassword:
    @pytest.fixture
    def hashes(self, hasher, monkeypatch):
        """The passwords that are hashed, once `default` has one."""
        assert hasher.admin.ask("AUTH default any") == b"OK"
        hasher.admin.send("ACL SETUSER default >root")
        hasher.finish()
        hasher.node.replica.turn()
        assert hasher.admin.replies() == [b"OK"]
        hashes, find = [], logins._find
        monkeypatch.setattr(logins, "_find", lambda *args: hashes.append(args[1]) or find(*args))
        return hashes

    @pytest.mark.parametrize(
        ("text", "reply"),
        [("app:app-pw", b"OK"), ("app:old", WRONG_PASSWORD), ("nobody:old", WRONG_PASSWORD)],
    )
    def test_a_pool_costs_two_hashes_and_later_logins_none(self, hasher, hashes, text, reply):
        clients = []
        for _ in range(2):
            clients += [hasher.begin(text, f"10.0.0.{number}") for number in range(20)]
            hasher.finish()
        assert hashes == [text.encode(), text.encode().partition(b":")[2]]
        assert [client.replies() for client in clients] == [[reply]] * 40

    def test_a_wrong_text_is_one_failure_and_a_right_one_none(self, hasher, hashes, monkeypatch):
        waits = []
        monkeypatch.setattr(logins, "_REST_S", 0)
        hasher.node.service.flush_queue.call_later = lambda seconds, _: waits.append(seconds)
        for text in ["app:app-pw", "web:web-pw", *["app:old"] * (logins._FREE_FAILURES + 2)]:
            hasher.begin(text)
            hasher.finish()
        assert waits == [logins._PAUSE_S, 2 * logins._PAUSE_S]
        assert hasher.node.service.statistics.denied_logins == logins._FREE_FAILURES + 2

    def test_the_cache_is_bounded_and_keeps_a_text_in_use(self, hasher, hashes, monkeypatch):
        monkeypatch.setattr(logins, "_RULED_OUT_MAX", 4)
        for number in range(20):
            for text in ("app:app-pw", f"app:{number}"):
                hasher.begin(text)
                hasher.finish()
        assert len(hasher.node.service.client_services.logins._ruled_out) == 4
        assert hashes.count(b"app:app-pw") == 1

    @pytest.mark.parametrize(
        ("change", "reply", "user"),
        [
            ("default >app:app-pw", b"OK", b"default"),
            ("app off", WRONG_PASSWORD, "NOAUTH Authentication required."),
        ],
    )
    def test_a_change_during_the_check_decides(self, hasher, hashes, change, reply, user):
        client = hasher.begin("app:app-pw")
        check = hasher.jobs.pop()
        hasher.admin.send(f"ACL SETUSER {change}")
        hasher.finish()
        hasher.node.replica.turn()
        assert hasher.admin.replies() == [b"OK"]
        hasher.jobs.append(check)
        hasher.finish()
        assert (client.replies(), client.ask("ACL WHOAMI")) == ([reply], user)

    def test_a_check_that_breaks_refuses_the_login_and_is_not_cached(self, hasher, hashes):
        first = hasher.begin("app:app-pw")
        _, done = hasher.jobs.pop()
        done(MemoryError())
        second = hasher.begin("app:app-pw")
        hasher.finish()
        assert (first.replies(), second.replies()) == ([WRONG_PASSWORD], [b"OK"])

    def test_guesses_of_clients_that_have_left_are_logged_and_not_hashed(self, hasher, hashes):
        hasher.begin("app app-pw")
        hasher.finish()
        for number in range(100):
            hasher.begin(f"app:{number}").lose()
        assert hasher.finish() == 1
        assert hasher.node.service.statistics.denied_logins == 100
