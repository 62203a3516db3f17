"""Translates redis-py options, and explains in errors how to port a redis-py call to raftkv.

No I/O. Nothing here runs during a call that succeeds.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Collection, Mapping
from functools import wraps
from typing import Any, Final

from raftkv.client.protocol import TLS_PARAMETERS
from raftkv.kv.catalog.table import ROWS

NO_SUBSCRIPTIONS: Final = (
    "this client cannot receive messages: subscribe with redis-py or redis-cli, or watch a key"
)

# Options of `Redis` that `Client` has under another name.
_OPTIONS: Final = {
    "decode_responses": "decode",
    "max_connections": "connections_max",
    "socket_connect_timeout": "reach_s_max",
    "socket_timeout": "deadline_s",
    "ssl": "tls",
    "username": "user",
    **TLS_PARAMETERS,
}
_IN_URL: Final = 'write Client("redis://HOST:PORT/DB")'
# Advice for unsupported redis-py keyword arguments, by method and keyword.
_KEYWORDS: Final = {
    ("Client", "host"): _IN_URL,
    ("Client", "port"): _IN_URL,
    ("Client", "db"): _IN_URL,
    **{("Client", theirs): f"write {ours}=" for theirs, ours in _OPTIONS.items()},
    ("set", "get"): "call set_get()",
    ("zrange", "withscores"): "it always returns the scores",
    ("lock", "timeout"): "write ttl_s=",
    ("lock", "blocking_timeout"): "write wait_s=",
}
_TRANSACTION: Final = "use pipeline(transaction=True), or transaction(function, *watched_keys)"
# Advice for redis-py methods that do not map to a single command.
_METHODS: Final = {
    **dict.fromkeys(("pubsub", "subscribe", "psubscribe", "ssubscribe"), NO_SUBSCRIPTIONS),
    **dict.fromkeys(("multi", "exec", "discard", "watch", "unwatch"), _TRANSACTION),
    **{f"{one}scan_iter": f"call {one}scan() until its cursor is 0" for one in "hsz"},
    "aclose": "call close()",
    "register_script": "call eval(script, numkeys, *keys_and_args)",
    "select": _IN_URL,
}


def client_options(options: Mapping[str, Any]) -> dict[str, Any]:
    """Rename redis-py options to those of `Client`; a value of None selects the default."""
    return {_OPTIONS.get(name, name): value for name, value in options.items() if value is not None}


def explain_arguments(
    name: str, function: Callable[..., Any], arguments: Collection[Any], options: Mapping[str, Any]
) -> None:
    """Raise a `TypeError` that shows the right call, if the arguments do not fit `function`."""
    signature = inspect.signature(function)
    try:
        signature.bind(*arguments, **options)
    except TypeError as error:
        unknown = [key for key in options if key not in signature.parameters]
        problem = f"got an unexpected keyword argument {unknown[0]!r}" if unknown else str(error)
        advice = [_KEYWORDS[name, key] for key in unknown if (name, key) in _KEYWORDS]
        parameters = [
            one.replace(annotation=one.empty)
            for one in signature.parameters.values()
            if one.name != "self"
        ]
        usage = f"the signature is {name}{inspect.Signature(parameters)}"
        raise TypeError("; ".join([f"{name}(): {problem}", *advice[:1], usage])) from None


def explained[**P, T](name: str) -> Callable[[Callable[P, T]], Callable[P, T]]:
    """Decorate a function so that wrong arguments raise a `TypeError` with the correct usage."""

    def decorate(function: Callable[P, T]) -> Callable[P, T]:
        @wraps(function)
        def call(*arguments: P.args, **options: P.kwargs) -> T:
            try:
                return function(*arguments, **options)
            except TypeError:
                explain_arguments(name, function, arguments, options)
                raise

        return call

    return decorate


def missing_method(owner: object, name: str, *, sender: str) -> AttributeError:
    """Return the error for a missing attribute; `sender` is the method that sends any command."""
    text = f"{type(owner).__name__!r} object has no attribute {name!r}"
    words = name.upper().split("_", 1)
    commands = {row.name for row in ROWS}
    if name.upper() in commands:
        words = [name.upper()]
    if name in _METHODS:
        text += f"; {_METHODS[name]}"
    elif words[0] == "JSON":
        command = dotted if (dotted := ".".join(words)) in commands else "JSON.GET"
        text += f"; write {sender}({command!r}, ...), with values as JSON text"
    elif words[0] in commands and (len(words) == 1 or "|".join(words) in commands):
        text += f"; write {sender}({', '.join(map(repr, words))}, ...)"
    return AttributeError(text, name=name, obj=owner)
