"""Locks, semaphores and elections whose key somebody else changes."""

import asyncio
import threading

import pytest

from raftkv import AsyncClient, Client, LeaseLostError
from raftkv.client.recipes.locks import Claim, verify_claims
from raftkv.errors import OutcomeUnknownError
from tests.support.client.store_driver import World
from tests.support.client.timing import TTL_S, WAIT_S

WRITES = {
    "SET": [("SET", "k", "paid")],
    "KEEPTTL": [("SET", "k", "paid", "KEEPTTL")],
    "APPEND": [("APPEND", "k", "paid")],
    "other type": [("SADD", "s", "paid"), ("SUNIONSTORE", "k", "s")],
    "deleted first": [("DEL", "k"), ("HSET", "k", "state", "paid")],
}


@pytest.mark.parametrize("shares", [False, True])
@pytest.mark.parametrize("writes", WRITES.values(), ids=WRITES)
def test_a_release_deletes_only_the_holders_own_value(client, writes, shares):
    with client.lease(30) as lease:
        lock = client.lock("k", lease=lease if shares else None)
        assert lock.acquire()
        for words in writes:
            client.execute(*words)
        written = client.get_revision("k")
        with pytest.raises(LeaseLostError):
            lock.release()
    assert client.get_revision("k") == written
    assert client.lease_list() == []


def test_a_release_leaves_a_value_on_the_lease_of_its_writer(client):
    lock = client.lock("k")
    assert lock.acquire()
    with client.lease(30) as other:
        client.set("k", "theirs", lease=other.id)
        with pytest.raises(LeaseLostError):
            lock.release()
        assert client.get("k") == b"theirs"
    assert client.get("k") is None


def test_a_release_reports_a_lease_that_was_just_revoked(client):
    lock = client.lock("k", ttl_s=60)
    assert lock.acquire()
    client.lease_revoke(lock.lease.id)
    with pytest.raises(LeaseLostError):
        lock.release()


def test_a_deposed_leader_overwrites_nothing(client):
    election = client.election("k")
    assert election.campaign("me")
    client.set("k", "paid")
    with pytest.raises(LeaseLostError):
        election.proclaim("still me")
    assert not election.is_held
    assert not election.resign()
    assert client.get("k") == b"paid"


def test_holders_learn_that_their_keys_are_gone(client, address):
    told = {name: threading.Event() for name in ("lock", "permit", "leader", "shared")}

    def options(name):
        return {"ttl_s": TTL_S, "on_lost": lambda _: told[name].set()}

    with client.lease(TTL_S) as lease, Client(f"redis://{address}/3") as elsewhere:
        guards = [
            client.lock("a", **options("lock")),
            client.semaphore("b", 2, **options("permit")),
            client.lock("c", lease=lease, **options("shared")),
        ]
        election = client.election("d", **options("leader"))
        untouched = elsewhere.lock("c", lease=lease)
        assert all(one.acquire() for one in (*guards, untouched))
        assert election.campaign("me")
        client.execute("FLUSHDB")
        assert all(event.wait(WAIT_S) for event in told.values())
        for holder in (*guards, election):
            with pytest.raises(LeaseLostError):
                holder.check()
        assert guards[0].lease.lost.is_set()
        untouched.release()
        assert guards[2].acquire(wait_s=0)
        guards[2].release()


@pytest.mark.slow
def test_an_asynchronous_holder_learns_that_its_key_was_overwritten(client, address):
    async def work():
        async with AsyncClient(address) as other:
            lock = other.lock("k", ttl_s=TTL_S)
            assert await lock.acquire()
            client.append("k", "paid")
            await asyncio.wait_for(lock.lease.lost.wait(), WAIT_S)
            client.lease_revoke(lock.lease.id)

    asyncio.run(work())
    assert client.get("k").endswith(b"paid")


def held(world, key):
    claim = Claim([key], b"mark of " + key.encode(), 7, own_ttl_ms=None, request_s_max=3.0)
    assert world.drive(claim.take(end_s=None, env=world.env))
    return claim


@pytest.fixture
def world():
    made = World()
    made.execute("KV", "LEASE", "GRANT", "600000", "ID", "7")
    return made


def verify(world, claims):
    world.drive(verify_claims(claims, end_s=world.now_s + 1, env=world.env))


def test_one_read_verifies_all_claims_on_a_lease(world):
    claims = [held(world, f"k{number}") for number in range(200)]
    world.sent.clear()
    verify(world, claims)
    assert len(world.sent) == 1
    world.execute("DEL", "k7")
    world.execute("EXPIRE", "k8", "1000")
    verify(world, claims)
    assert [claim.key for claim in claims if claim.is_lost] == ["k7"]


def test_a_leader_recognises_a_value_whose_reply_was_lost(world):
    claim = held(world, "k")
    losses = ["reply"]
    world.lose = lambda words: losses.pop() if losses else ""
    with pytest.raises(OutcomeUnknownError):
        world.drive(claim.change("second", env=world.env))
    verify(world, [claim])
    assert not claim.is_lost
    assert world.drive(claim.release(end_s=world.now_s + 1, env=world.env))
    assert world.execute("EXISTS", "k") == 0
