"""Background work for an exactly-once session: keepalives and resolving unknown outcomes.

`background_steps` is a generator without I/O, run by each client's keeper. The foreground path is
in client.exactly_once.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import Final

from raftkv.client.exactly_once import outcome_request
from raftkv.client.retry_policy import Pause, Request
from raftkv.client.sessions import ClientSession, Outcome, Sessions, is_expired, outcome_of

# Send a keepalive when this share of the session's TTL has passed.
_KEEPALIVE_SHARE: Final = 1 / 3
_RETRY_S: Final = 1.0
# Timeout of each background request.
BACKGROUND_REQUEST_S_MAX: Final = 5.0


def background_steps(
    sessions: Sessions, clock: Callable[[], float]
) -> Generator[Request | Pause, object, None]:
    """Keep the session alive, and find out the outcome of writes that their callers abandoned.

    This frees their sequence numbers. The generator yields either a request, and then receives its
    reply, or a pause, which ends early when a write is abandoned.
    """
    while True:
        keepalive_s = sessions.ttl_ms / 1000 * _KEEPALIVE_SHARE
        session = sessions.current
        if session is None:
            yield Pause(keepalive_s)
            continue
        number = session.next_given_up()
        due_s = session.renewed_s + keepalive_s - clock()
        if number is not None:
            outcome = outcome_of((yield outcome_request(session.id, number)))
            if isinstance(outcome, Outcome):
                sessions.settle(session.id, number, outcome)
            elif is_expired(outcome):
                session.settle(number)
            else:
                yield Pause(_RETRY_S)
        elif due_s <= 0:
            asked_s = clock()
            args = (b"KV", b"SESSION", b"KEEPALIVE", b"%d" % session.id)
            reply = yield Request(args, reads=False, stateful=False, repeats=True)
            if reply == 1:
                session.renewed_s = asked_s
            elif reply == 0:
                sessions.forget(session)
            else:
                yield Pause(_RETRY_S)
        else:
            yield Pause(due_s)


def close_request(session: ClientSession) -> Request:
    """Return the request that ends a session."""
    return Request((b"KV", b"SESSION", b"CLOSE", b"%d" % session.id), reads=False, stateful=False)
