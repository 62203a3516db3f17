"""Model rules for streams with one consumer group, and for HyperLogLog; see `models`.

Stream ids are reduced to their first number, and errors to their code. A HyperLogLog of a few
elements is exact if no two share a register.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from tests.support.linearizability.cells import Cell, Effect, ImpossibleError, Kind, Window
from tests.support.linearizability.history import Value

_MANY = 8


class _Stream(NamedTuple):
    """Last id, (id, value) entries, and the group's last delivered id and pending entries.

    `deleted` is the highest id that a command has deleted by name; trimming does not count.
    """

    last: int = 0
    entries: tuple[tuple[int, str], ...] = ()
    delivered: int | None = None
    pending: tuple[tuple[int, str], ...] = ()
    deleted: int = 0


def _stream(cell: Cell | None) -> _Stream | None:
    if cell is None:
        return None
    if not isinstance(cell.value, tuple) or cell.value[0] != "stream":
        raise ImpossibleError
    return _Stream(*cell.value[1])


def _on_stream(change: Callable[..., tuple[_Stream, Value]], if_none: Value) -> Any:
    """Return a rule: `change` gets the stream and the arguments."""

    def rule(cell: Cell | None, arguments: Sequence[Any], _: Window) -> Effect:
        stream = _stream(cell)
        if stream is None:
            return None, if_none
        after, result = change(stream, *arguments)
        return (cell or Cell(""))._replace(value=("stream", tuple(after))), result

    return rule


def _add(cell: Cell | None, arguments: Sequence[Any], _: Window) -> Effect:
    id_, value = arguments
    stream = _stream(cell) or _Stream()
    if id_ <= stream.last:
        return cell, "ERR"
    after = stream._replace(last=id_, entries=(*stream.entries, (id_, value)))
    return (cell or Cell(""))._replace(value=("stream", tuple(after))), f"{id_}-0"


def _create_group(cell: Cell | None, _: Sequence[Any], __: Window) -> Effect:
    stream = _stream(cell) or _Stream()
    if stream.delivered is not None:
        return cell, "BUSYGROUP"
    after = stream._replace(delivered=0)
    return (cell or Cell(""))._replace(value=("stream", tuple(after))), "OK"


def _remove(stream: _Stream, id_: int) -> tuple[_Stream, Value]:
    kept = tuple(entry for entry in stream.entries if entry[0] != id_)
    count = len(stream.entries) - len(kept)
    return stream._replace(entries=kept, deleted=max(stream.deleted, id_ * count)), count


def _trim(stream: _Stream, most: int) -> tuple[_Stream, Value]:
    gone = max(len(stream.entries) - most, 0)
    return stream._replace(entries=stream.entries[gone:]), gone


def _set_last(stream: _Stream, id_: int) -> tuple[_Stream, Value]:
    if id_ < stream.deleted or (stream.entries and id_ < stream.entries[-1][0]):
        return stream, "ERR"
    return stream._replace(last=id_), "OK"


def _after(stream: _Stream, id_: int) -> tuple[tuple[int, str], ...]:
    return tuple(entry for entry in stream.entries if entry[0] > id_)


def _read_group(stream: _Stream, consumer: str) -> tuple[_Stream, Value]:
    if stream.delivered is None:
        return stream, "NOGROUP"
    new = _after(stream, stream.delivered)[:1]
    if not new:
        return stream, None
    ((id_, _),) = new
    others = tuple(one for one in stream.pending if one[0] != id_)
    pending = tuple(sorted((*others, (id_, consumer))))
    return stream._replace(delivered=id_, pending=pending), new


def _acknowledge(stream: _Stream, id_: int) -> tuple[_Stream, Value]:
    kept = tuple(one for one in stream.pending if one[0] != id_)
    return stream._replace(pending=kept), len(stream.pending) - len(kept)


def _claim(stream: _Stream, consumer: str, id_: int) -> tuple[_Stream, Value]:
    if stream.delivered is None:
        return stream, "NOGROUP"
    held = [one for one in stream.pending if one[0] == id_]
    others = tuple(one for one in stream.pending if one[0] != id_)
    if not held or not any(entry[0] == id_ for entry in stream.entries):
        return stream._replace(pending=others), ()
    return stream._replace(pending=tuple(sorted((*others, (id_, consumer))))), (f"{id_}-0",)


def _claim_first(stream: _Stream, consumer: str) -> tuple[_Stream, Value]:
    if stream.delivered is None:
        return stream, "NOGROUP"
    if not stream.pending:
        return stream, ()
    return _claim(stream, consumer, stream.pending[0][0])


def _remove_with(stream: _Stream, policy: str, id_: int) -> tuple[_Stream, Value]:
    is_unread = stream.delivered is not None and id_ > stream.delivered
    if policy == "ACKED" and (is_unread or id_ in dict(stream.pending)):
        return stream, (2,)
    if policy == "DELREF":
        stream, _ = _acknowledge(stream, id_)
    stream, count = _remove(stream, id_)
    return stream, (1 if count else -1,)


def _finish(stream: _Stream, policy: str, id_: int) -> tuple[_Stream, Value]:
    stream, was_pending = _acknowledge(stream, id_)
    if not was_pending:
        return stream, (-1,)
    stream, result = _remove_with(stream, policy, id_)
    return stream, (2,) if result == (2,) else (1,)


def _trim_with(stream: _Stream, policy: str, most: int) -> tuple[_Stream, Value]:
    before, deleted = stream.entries, stream.deleted
    for id_, _ in before:
        if len(stream.entries) > most:
            stream = _remove_with(stream, policy, id_)[0]
    return stream._replace(deleted=deleted), len(before) - len(stream.entries)


def _add_with(cell: Cell | None, arguments: Sequence[Any], window: Window) -> Effect:
    cell, result = _add(cell, arguments[:2], window)
    if result != "ERR":
        cell, _ = _on_stream(_trim_with, 0)(cell, arguments[2:], window)
    return cell, result


def _take_all(stream: _Stream, consumer: str) -> tuple[_Stream, Value]:
    if stream.delivered is None:
        return stream, "NOGROUP"
    owners = dict(stream.pending)
    new = [id_ for id_, _ in _after(stream, stream.delivered)]
    taken = sorted(new + [id_ for id_, _ in stream.entries if id_ in owners])
    pending = tuple(sorted((owners | dict.fromkeys(taken, consumer)).items()))
    return stream._replace(delivered=max([stream.delivered, *new]), pending=pending), tuple(taken)


def _release(stream: _Stream, id_: int) -> tuple[_Stream, Value]:
    if stream.delivered is None:
        return stream, "NOGROUP"
    pending = tuple((one, "" if one == id_ else owner) for one, owner in stream.pending)
    return stream._replace(pending=pending), int(id_ in dict(pending))


def _restore(_: Cell | None, arguments: Sequence[Any], __: Window) -> Effect:
    id_, value = arguments
    return Cell(("stream", tuple(_Stream(id_, ((id_, value),), id_, ((id_, ""),))))), "OK"


def _pending(stream: _Stream) -> tuple[_Stream, Value]:
    if stream.delivered is None:
        return stream, "NOGROUP"
    return stream, tuple((f"{id_}-0", consumer) for id_, consumer in stream.pending)


def _claimable(stream: _Stream) -> tuple[_Stream, Value]:
    if stream.delivered is None:
        return stream, "NOGROUP"
    return stream, len(dict(stream.pending).keys() & dict(stream.entries).keys())


def _news(stream: _Stream) -> tuple[_Stream, Value]:
    if stream.delivered is None:
        return stream, "NOGROUP"
    return stream, len(_after(stream, stream.delivered))


def _restart(stream: _Stream) -> tuple[_Stream, Value]:
    return (stream, "NOGROUP") if stream.delivered is None else (stream._replace(delivered=0), "OK")


def _destroy(stream: _Stream) -> tuple[_Stream, Value]:
    return stream._replace(delivered=None, pending=()), int(stream.delivered is not None)


def _leave(stream: _Stream, consumer: str) -> tuple[_Stream, Value]:
    if stream.delivered is None:
        return stream, "NOGROUP"
    kept = tuple(one for one in stream.pending if one[1] != consumer)
    return stream._replace(pending=kept), len(stream.pending) - len(kept)


# ------------------------------------------------------------------- approximate counts


def _counted(cell: Cell | None) -> frozenset[str]:
    if cell is None:
        return frozenset()
    if not isinstance(cell.value, tuple) or cell.value[0] != "sketch":
        raise ImpossibleError
    return frozenset(cell.value[1])


def _count_also(cell: Cell | None, added: Sequence[Any], _: Window) -> Effect:
    before = _counted(cell)
    after = before | set(added)
    result = int(cell is None or after != before)
    return (cell or Cell(""))._replace(value=("sketch", tuple(sorted(after)))), result


def _merge(cell: Cell | None, arguments: Sequence[Any], window: Window) -> Effect:
    return _count_also(cell, arguments, window)[0], "OK"


def _count(cell: Cell | None, _: Sequence[Any], __: Window) -> Effect:
    return cell, len(_counted(cell))


STREAM_KINDS: dict[str, Kind] = {
    "xadd": Kind(_add, 2, 2, ("ERR",)),
    "xdel": Kind(_on_stream(_remove, 0), 1, 1, (0,)),
    "xtrim": Kind(_on_stream(_trim, 0), 1, 1, (0,)),
    "xsetid": Kind(_on_stream(_set_last, "ERR"), 1, 1, ("ERR",)),
    "xlen": Kind(_on_stream(lambda one: (one, len(one.entries)), 0), idle_results=None),
    "xrange": Kind(_on_stream(lambda one: (one, one.entries), ()), idle_results=None),
    "xread": Kind(_on_stream(lambda one, id_: (one, _after(one, id_) or None), None), 1, 1, None),
    "xgroupcreate": Kind(_create_group, idle_results=("BUSYGROUP",)),
    "xgroupsetid": Kind(_on_stream(_restart, "ERR"), idle_results=("ERR", "NOGROUP")),
    "xgroupdestroy": Kind(_on_stream(_destroy, "ERR"), idle_results=("ERR", 0)),
    "xgroupleave": Kind(_on_stream(_leave, "ERR"), 1, 1, ("ERR", "NOGROUP", 0)),
    "xreadgroup": Kind(_on_stream(_read_group, "NOGROUP"), 1, 1, ("NOGROUP", None)),
    "xack": Kind(_on_stream(_acknowledge, 0), 1, 1, (0,)),
    "xclaim": Kind(_on_stream(_claim, "NOGROUP"), 2, 2, ("NOGROUP",)),
    "xautoclaim": Kind(_on_stream(_claim_first, "NOGROUP"), 1, 1, ("NOGROUP",)),
    "xdelex": Kind(_on_stream(_remove_with, (-1,)), 2, 2, ((2,),)),
    "xackdel": Kind(_on_stream(_finish, (-1,)), 2, 2, ((-1,),)),
    "xaddwith": Kind(_add_with, 4, 4, ("ERR",)),
    "xtrimwith": Kind(_on_stream(_trim_with, 0), 2, 2, (0,)),
    "xreadclaim": Kind(_on_stream(_take_all, "NOGROUP"), 1, 1, ("NOGROUP", ())),
    "xnack": Kind(_on_stream(_release, "NOGROUP"), 1, 1, ("NOGROUP", 0)),
    "xrestore": Kind(_restore, 2, 2),
    "xpending": Kind(_on_stream(_pending, "NOGROUP"), idle_results=None),
    "xclaimable": Kind(_on_stream(_claimable, "NOGROUP"), idle_results=None),
    "xnews": Kind(_on_stream(_news, "ERR"), idle_results=None),
    "pfadd": Kind(_count_also, 1, _MANY, (0,)),
    "pfmerge": Kind(_merge),
    "pfcount": Kind(_count, idle_results=None),
}
