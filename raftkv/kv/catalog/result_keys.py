"""Removes the database prefix from the keys in results, and from nothing else.

The command determines where its result holds keys, so a value is never changed, whatever its bytes.
Results are not modified in place, because a session may still hold them. A retry of KV ONCE may
wrap a different command than the one that was executed, so a result can have any shape.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from copy import copy
from typing import Any, Final

from raftkv.kv.catalog.databases import MARK, client_name, prefix_in, prefix_of
from raftkv.kv.catalog.key_specs import (
    CONDITION_ARGS,
    ONCE_ARGS,
    key_positions,
    may_wrap,
    name_of,
    transaction_parts,
)

_POPS: Final = frozenset(
    (b"BLPOP", b"BRPOP", b"BZPOPMIN", b"BZPOPMAX", b"LMPOP", b"BLMPOP", b"ZMPOP", b"BZMPOP")
)
_STREAM_READS: Final = frozenset((b"XREAD", b"XREADGROUP"))
_WITHOUT_KEYS: Final = frozenset((int, float, str, type(None)))


def client_result(args: Sequence[bytes], result: Any, database: int) -> Any:
    """Return the result of a request with the database prefix removed from its keys.

    Args:
        args: The request, with stored names.
        result: The store's result.
        database: The client's selected database; database 0 sees stored names.
    """
    if not database:
        return result
    if isinstance(result, list):
        return _of_list(name_of(args), args, result, database) if result else result
    if type(result) is bytes and prefix_in(result):
        return client_name(result) if name_of(args) in (b"RANDOMKEY", b"KV|RANDOMKEY") else result
    return result


def returns_keys(name: bytes) -> bool:
    """Whether `client_result` may change a result of the command with this `name_of`."""
    return (
        name in _POPS
        or name in _STREAM_READS
        or name in _RULES
        or name == b"RANDOMKEY"
        or name.startswith(b"KV|")
    )


def may_hold_keys(results: Iterable[object]) -> bool:
    """Whether any of `results` may contain a key with a database prefix; a quick pre-check."""
    for one in results:
        if type(one) not in _WITHOUT_KEYS and (type(one) is not bytes or one.startswith(MARK)):
            return True
    return False


def _of_list(name: bytes, args: Sequence[bytes], result: list[Any], database: int) -> Any:
    if name in _POPS:
        return popped(result, _keys(args))
    if name in _STREAM_READS:
        return streams_read(result, _keys(args))
    if name == b"KV|OUTCOME" and len(result) == 2 and isinstance(result[1], list):
        # The session has converted all other results already.
        return _replaced(result, 1, _of_lease(result[1], database))
    if name == b"KV|ONCE" and len(args) > ONCE_ARGS:
        inner = args[ONCE_ARGS:]
        return client_result(inner, result, database) if may_wrap(name, name_of(inner)) else result
    if name in CONDITION_ARGS and may_hold_keys(result):
        branches = transaction_parts(name, args).branches
        return of_transaction(
            result,
            [[args[command] for command in branch] for branch in branches],
            lambda inner, one: client_result(inner, one, database),
        )
    rule = _RULES.get(name)
    return result if rule is None else rule(result, database)


def _keys(args: Sequence[bytes]) -> dict[bytes, bytes]:
    """Map each prefixed key of a request to its name without the database prefix."""
    return {args[at]: client_name(args[at]) for at in key_positions(args)}


def _replaced(result: list[Any], at: int, element: object) -> list[Any]:
    changed = copy(result)
    changed[at] = element
    return changed


def _refilled(result: list[Any], elements: Iterable[object]) -> list[Any]:
    """Return a list of the same type as `result`, containing `elements`."""
    changed = copy(result)
    changed[:] = elements
    return changed


def popped(result: Any, names: Mapping[bytes, bytes]) -> Any:
    """Replace the key in a pop result, `[key, element, ...]`, with its name in `names`, if any."""
    key = result[0] if isinstance(result, list) and result else None
    return _replaced(result, 0, names[key]) if type(key) is bytes and key in names else result


def streams_read(result: list[Any], names: Mapping[bytes, bytes]) -> list[Any]:
    """Remove the database prefix from the stream keys in an XREAD or XREADGROUP result."""
    if isinstance(result[0], list):
        return _refilled(result, (popped(pair, names) for pair in result))
    return _refilled(result, (names.get(one, one) if type(one) is bytes else one for one in result))


def of_unknown_command(result: Any, database: int) -> Any:
    """Remove database prefixes from a result whose command is not known.

    Only the first element of each list is changed, because pop commands return their key there.
    This is used for sessions without an owner, which store results with prefixed keys but not the
    commands.
    """
    if not isinstance(result, list) or not result:
        return result
    converted = _refilled(result, (of_unknown_command(one, database) for one in result))
    if type(result[0]) is bytes:
        converted[0] = result[0].removeprefix(prefix_of(database))
    return converted


def of_transaction(
    result: list[Any], branches: Sequence[Sequence[Any]], convert: Callable[[Any, Any], Any]
) -> list[Any]:
    """Remove key prefixes from a transaction's results, given the commands of each branch."""
    if len(branches) == 1:
        fits = len(branches[0]) == len(result)
        return (
            _refilled(result, map(convert, branches[0], result, strict=False)) if fits else result
        )
    if len(result) != 3 or not isinstance(result[1], list):
        return result
    return _replaced(result, 1, of_transaction(result[1], [branches[not result[0]]], convert))


def _of_keys(result: list[Any], _database: int) -> list[Any]:
    return _refilled(result, map(client_name, result))


def _of_scan(result: list[Any], database: int) -> list[Any]:
    return _replaced(result, 1, _of_keys(result[1], database))


def _of_range(result: list[Any], _database: int) -> list[Any]:
    """Remove database prefixes from the keys in a KV RANGE result (`next` and `items`)."""
    following, items = result[5], result[7]
    items = _refilled(
        items,
        (
            _replaced(item, 0, client_name(item[0]))
            if isinstance(item, list)
            else client_name(item)
            for item in items
        ),
    )
    following = client_name(following) if type(following) is bytes else following
    return _replaced(_replaced(result, 5, following), 7, items)


def _of_lease(result: list[Any], database: int) -> list[Any]:
    """Keep only the selected database's keys in the result of KV LEASE TTL id KEYS."""
    if len(result) != 10 or result[::8] != [b"id", b"keys"] or not isinstance(result[9], list):
        return result
    prefix = prefix_of(database)
    keys = (key[len(prefix) :] for key in result[9] if prefix_in(key) == prefix)
    return _replaced(result, 9, _refilled(result[9], keys))


_RULES: Final[dict[bytes, Callable[[list[Any], int], list[Any]]]] = {
    b"KEYS": _of_keys,
    b"SCAN": _of_scan,
    b"KV|RANGE": _of_range,
    b"KV|LEASE": _of_lease,
}
