"""Programs that use a client and then fork, patch or pickle: `process_models.py SCENARIO ...`.

Each runs in its own interpreter, and fails with an exception. This file imports nothing from the
tests, because gevent is installed only for `PYTHON_OF_APPS`.

Arguments: the scenario, the URL of a cluster, and any of these words:

    no-hooks      raftkv's fork hook does not run, as after a fork in C
    no-posix      the calls and modules that Windows lacks are removed
    patch-first   gevent patches before anything is imported, so threads survive a fork
"""

import sys

if "patch-first" in sys.argv:
    from gevent import monkey

    monkey.patch_all()

import _thread
import asyncio
import contextlib
import faulthandler
import gc
import os
import random  # noqa: F401 - keeps its fork hook
import threading  # noqa: F401 - keeps its fork hook
import time
import traceback

URL = sys.argv[2]
WAIT_S = 20

if "no-posix" in sys.argv:
    import select

    del os.fork, os.register_at_fork, os.getuid, select.poll, select.POLLIN, select.POLLOUT
    vars(time).pop("CLOCK_BOOTTIME", None)
    sys.modules.update(dict.fromkeys(["fcntl", "grp", "pwd", "resource", "termios", "uvloop"]))

register_at_fork = getattr(os, "register_at_fork", None)
if "no-hooks" in sys.argv:
    os.register_at_fork = lambda **_: None
import raftkv.system.threads  # noqa: E402

if register_at_fork:
    os.register_at_fork = register_at_fork


def wait_until(condition):
    end_s = time.monotonic() + WAIT_S
    while not condition():
        assert time.monotonic() < end_s, "the condition did not hold in time"
        time.sleep(0.005)


def fork(work):
    """Run `work` in a child, and return a function that checks its success."""
    if child := os.fork():

        def join():
            assert os.waitpid(child, 0)[1] == 0, f"{work.__name__} failed in the child"

        return join
    try:
        work()
    except BaseException:
        traceback.print_exc()
        os._exit(1)
    os._exit(0)


@contextlib.contextmanager
def raises(kind):
    try:
        yield
    except kind:
        return
    raise AssertionError(f"no {kind.__name__}")


# ---------------------------------------------------------------------- forks


def requests(client):
    def work():
        me = b"%d" % os.getpid()
        for _ in range(20):
            client.incr("n")
            client.set(me, me)
            assert client.get(me) == me

    client.incr("n")
    joins = [fork(work) for _ in range(3)]
    work()
    for join in joins:
        join()
    assert client.get("n") == b"81"


def closing(client):
    client.incr("n")
    before = client._pool.opened, client._sessions.current.id
    fork(client.close)()
    assert client.get("n") == b"1"
    assert client.incr("n") == 2
    assert (client._pool.opened, client._sessions.current.id) == before
    client.close()

    def call():
        with raises(raftkv.ConnectFailedError):
            client.get("n")

    fork(call)()


def locks(client):
    lease, lock = client.lease(60), client.lock("lock", ttl_s=60, reentrant=True)
    shared, election = client.semaphore("permit", 1, lease=lease), client.election("e", ttl_s=60)
    assert lock.acquire()
    assert shared.acquire()
    assert election.campaign("parent")

    def acquire():
        assert not lock.is_held
        assert not lock.acquire(wait_s=0)
        assert not election.campaign("child", wait_s=0)
        with client.lock("own") as own:
            assert own.is_held

    def release():
        for call in (lock.release, shared.release, lease.check, lambda: election.proclaim("x")):
            with raises(raftkv.LeaseLostError):
                call()
        assert not election.resign()
        assert lease.lost.is_set()
        assert not lease.close()

    for work in (acquire, release):
        fork(work)()
        assert client.exists("lock", "permit/0", "e") == 3
    lock.release()
    assert lease.close()


def dead_parent(client):
    """The lock of a process ends with it, although its child goes on using the client."""

    def hold():
        assert client.lock("lock", ttl_s=2, on_lost=lambda _: client.incr("told")).acquire()
        fork(outlive)

    def outlive():
        wait_until(lambda: not client.exists("lock"))
        client.set("outlived", 1)

    fork(hold)()
    wait_until(lambda: client.exists("outlived"))
    assert not client.exists("told")


def watches(client):
    watch, idle = client.watch("k"), client.watch("k")

    def read(one=watch):
        changes = [one.next_change(timeout_s=WAIT_S) for _ in range(3)]
        assert [change.events[0].value for change in changes] == [b"0", b"1", b"2"]

    fork(idle.close)()
    join = fork(read)
    for number in range(3):
        client.set("k", number)
    join()
    read()
    read(idle)
    assert not idle._was_disconnected


def mirrors(client):
    mirror = client.dict("d").mirror(bound_s=float("inf"))

    def follow():
        for _ in range(2):
            number = client.hincrby("d", "n", 1)
            wait_until(lambda number=number: mirror.get("n") == number)

    def fork_again():
        fork(follow)()
        follow()
        fork(follow)()

    fork(fork_again)()
    follow()


def waiting_calls(client):
    """Calls that wait in other threads end in the parent alone."""
    holder, waiter, results = client.lock("lock"), client.lock("lock"), []
    holder.acquire()

    def call(function):
        with contextlib.suppress(RuntimeError):
            results.append(function())

    for function in (waiter.acquire, lambda: client.blpop("list", timeout_s=WAIT_S)):
        _thread.start_new_thread(call, (function,))
    wait_until(lambda: b"blocked_clients:1" in client.execute("INFO", "clients"))

    def stay():
        client.set("forked", 1)
        wait_until(lambda: client.exists("done"))
        assert results == []

    join = fork(stay)
    wait_until(lambda: client.exists("forked"))
    client.rpush("list", "job")
    holder.release()
    wait_until(lambda: len(results) == 2)
    client.set("done", 1)
    join()
    assert client.exists("lock")
    assert (b"list", b"job") in results
    waiter.release()


def inherited_connection(client):
    """Even code that keeps a connection cannot use it in a child."""
    client.ping()
    (connection,) = client._pool._open.all()

    def misuse():
        with raises(RuntimeError):
            connection.exchange(b"INCR n\r\n", 1, reply_s_max=WAIT_S)
        connection.close()

    fork(misuse)()
    assert connection.exchange(b"EXISTS n\r\n", 1, reply_s_max=WAIT_S).replies == [0]


def asyncio_after_its_loop(client):
    other = raftkv.AsyncClient(URL)

    def write():
        asyncio.run(other.incr("n"))

    write()
    for _ in range(2):
        fork(write)()
    write()
    assert client.get("n") == b"4"


def asyncio_beside_an_idle_child(client):
    async def main():
        async with raftkv.AsyncClient(URL) as other:
            watch = await other.watch("n")
            fork(gc.collect)()
            await other.incr("n")
            # Well before the watch would give up its connection and open another.
            assert await watch.next_change(timeout_s=2.5) is not None

    asyncio.run(main())


def asyncio_within_its_loop(client):
    async def main():
        async with raftkv.AsyncClient(URL) as other, other.lock("lock") as lock:
            mirror = await other.dict("d").mirror(bound_s=float("inf"))
            watch = await other.watch("n")

            async def follow():
                number = await other.hincrby("d", "n", 1)
                async with asyncio.timeout(WAIT_S):
                    while mirror.get("n") != number:
                        await asyncio.sleep(0.005)
                await other.incr("n")
                assert (await watch.next_change(timeout_s=WAIT_S)).events[0].value == b"1"

            async def child():
                await follow()
                with raises(raftkv.LeaseLostError):
                    await lock.release()
                await other.close()
                gc.collect()

            # asyncio knows by the process id that the parent's loop does not run here.
            fork(lambda: asyncio.run(child()))()
            await follow()

    asyncio.run(main())
    assert client.get("n") == b"2"


# ---------------------------------------------------------------------- gevent


def _cooperate(client, mirror):
    """Use everything that waits, and check that other greenlets run meanwhile."""
    import gevent

    began_s = time.monotonic()
    popping = gevent.spawn(client.blpop, "list", timeout_s=WAIT_S)
    gevent.sleep(0)
    with client.lock("lock"):
        locking = gevent.spawn(lambda: client.lock("lock").__enter__().release())
        for number in range(20):
            mirror["n"] = number
            assert mirror["n"] == number
    with client.watch("k") as watch:
        watching = gevent.spawn(list, watch)
        client.rpush("list", "job")
        assert popping.get() == (b"list", b"job")
    assert watching.get() == []
    locking.get()
    with client.lease(60) as lease:
        assert not lease.lost.wait(0.01)
    gevent.joinall([gevent.spawn(client.incr, "n") for _ in range(100)], raise_error=True)
    assert not any(status.error for status in client.status())
    assert time.monotonic() - began_s < WAIT_S / 2


def patched_before_use(client):
    from gevent import monkey

    monkey.patch_all()
    _cooperate(client, client.dict("d").mirror())


def patched_after_use(client):
    from gevent import monkey

    client.set("n", 0)
    mirror, lease = client.dict("d").mirror(), client.lease(3)
    monkey.patch_all()
    _cooperate(client, mirror)
    left_s = lease.remaining()
    wait_until(lambda: lease.remaining() > left_s or lease.remaining() > 2.5)
    _check_that_no_other_thread_has_a_hub()
    assert lease.close()


def _check_that_no_other_thread_has_a_hub():
    """Such a thread can deadlock, or crash the interpreter at exit, though only now and then."""
    import gevent.hub

    hubs = [one for one in gc.get_objects() if isinstance(one, gevent.hub.Hub)]
    assert all(hub is gevent.get_hub() for hub in hubs), hubs


def patched_before_reconnecting(client):
    """Threads from before the patch resolve a name, connect, shake hands and pause."""
    from gevent import monkey

    from raftkv.client._sync import connection, waiting

    patched, done = waiting.Event(), waiting.Event()

    def work():
        patched.wait()
        waiting.sleep(0.001)
        assert connection._socket_addresses("localhost:1", time.monotonic() + WAIT_S)
        assert not any(status.error for status in client.status())
        done.set()
        waiting.sleep(WAIT_S)

    waiting.BackgroundJob(work, "early")
    monkey.patch_all()
    patched.set()
    assert done.wait(WAIT_S)
    _check_that_no_other_thread_has_a_hub()


def patched_while_a_thread_starts(client):
    from gevent import monkey

    start, patched = raftkv.system.threads._start, _thread.allocate_lock()

    def start_late(*arguments):
        with patched:
            pass
        start(*arguments)

    raftkv.system.threads._start = start_late
    with patched:
        lease = client.lease(3)
        monkey.patch_all()
    granted_s = lease._tenure.renewed_s
    wait_until(lambda: lease._tenure.renewed_s > granted_s)
    _check_that_no_other_thread_has_a_hub()


# ---------------------------------------------------------------------- multiprocessing


def _task(client, shared, number):
    client.incr("n")
    shared.modify("n", lambda count: count + 1, 0)
    client.set(f"k{number}", number)
    return client.get(f"k{number}"), client._sessions.current.id


def pools(client):
    import multiprocessing

    client.incr("n")
    shared = client.dict("d")
    with multiprocessing.get_context(sys.argv[3]).Pool(2) as pool:
        tasks = [(client, shared, number) for number in range(40)]
        values, sessions = zip(*pool.starmap(_task, tasks, chunksize=1), strict=True)
    assert values == tuple(b"%d" % number for number in range(40))
    assert (client.get("n"), shared["n"]) == (b"41", 40)
    assert len(set(sessions)) <= 2


# ---------------------------------------------------------------------- other platforms


def portable(client):
    async def main():
        async with raftkv.AsyncClient(URL) as other:
            return await other.incr("n"), await other.incr("n")

    with client.watch("n") as watch, client.lock("lock"), client.dict("d").mirror() as mirror:
        assert asyncio.run(main()) == (1, 2)
        assert watch.next_change(timeout_s=WAIT_S)
        mirror["k"] = "x" * 500_000
        assert len(mirror["k"]) == 500_000


if __name__ == "__main__":
    faulthandler.enable()
    faulthandler.dump_traceback_later(2 * WAIT_S, exit=True)
    with raftkv.Client(URL) as cleaner:
        cleaner.flushdb()
    globals()[sys.argv[1]](raftkv.Client(URL))
