"""The Python programs' side of `DefaultClients` in tests/support/chaos/application.py."""

import asyncio
import contextlib
import itertools
import os
import threading
import time
from pathlib import Path

from redis import Redis
from redis.connection import parse_url

URL = os.environ["REDIS_URL"]
RECORDS = Path("records")
PAUSE_S = int(os.environ.get("PAUSE_MS", "30")) / 1000


def record(name, line):
    with (RECORDS / name).open("a") as file:
        file.write(f"{line}\n")


def complain(name, trouble):
    record("errors", f"{time.strftime('%T')} {name}: {trouble}")


@contextlib.contextmanager
def errors_recorded(name):
    try:
        yield
    except Exception as error:
        complain(name, f"{type(error).__name__}: {error}")


def connect(kind=Redis, **options):
    """Return a client that resends after errors by default, unlike those of `from_url`."""
    address = parse_url(URL)
    has_tls = address.pop("connection_class", None) is not None
    return kind(**address, ssl=has_tls, **options)


def _numbers(name):
    for number in itertools.count(1):
        if (RECORDS / "finish").exists():
            break
        yield number
    record("finished", name)


def repeat(name, step):
    """In a new thread, call `step` with 1, 2, 3 and so on; record each number that succeeds."""

    def run():
        for number in _numbers(name):
            with errors_recorded(name):
                step(number)
                record(name, number)
            time.sleep(PAUSE_S)

    threading.Thread(target=run).start()


async def repeat_async(name, step):
    for number in _numbers(name):
        with errors_recorded(name):
            await step(number)
            record(name, number)
        await asyncio.sleep(PAUSE_S)
