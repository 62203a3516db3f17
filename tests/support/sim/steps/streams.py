"""Generates stream, consumer group and HyperLogLog commands."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from raftkv.kv.catalog.opcodes import CopyFlag, ErrorReply, InfoKind, Opcode, RefPolicy, TrimKind
from raftkv.kv.commands.streams.group_value import FIRST_RELEASED, Delivery
from raftkv.kv.commands.streams.value import Stream
from raftkv.kv.rdb.streams import StoredGroup, StoredStream
from raftkv.types import NullArray
from tests.support.linearizability.history import Value
from tests.support.sim.steps.base import Mix, Step, Steps, encoded, on_key, plain

_GROUP = b"g"
_CONSUMERS = ("x", "y")
_HIGHEST = (1 << 64) - 1
# No two of these share a HyperLogLog register, so their count is exact.
_ELEMENTS = ("a", "b", "c", "d", "e", "f")


class StreamSteps(Steps):
    """Adds entries with increasing ids, and delivers them to two consumers of a group."""

    def families(self) -> dict[str, Mix]:
        stream: Mix = [
            (self._add, 34), (self._range, 12), (self._size, 3), (self._read, 5),
            (self._remove, 4), (self._trim, 2), (self._set_last, 1),
            (self._create, 8), (self._restart, 1), (self._destroy, 1), (self._leave, 2),
            (self._join, 1), (self._deliver, 22), (self._acknowledge, 10), (self._claim, 4),
            (self._claim_first, 3), (self._pending, 6), (self._news, 2), (self._del, 1),
            (self._remove_with, 3), (self._finish, 4), (self._add_with, 3), (self._trim_with, 2),
            (self._take_all, 3), (self._claimable, 2), (self._release, 4), (self._restore, 1),
        ]  # fmt: skip
        sketch: Mix = [
            (self._count_also, 40), (self._count, 40), (self._merge, 5), (self._del, 5),
        ]  # fmt: skip
        return {"stream": stream, "sketch": sketch}

    def last_reads(self, family: str, key: str) -> list[Step]:
        if family == "sketch":
            return [self._count(key)]
        return [self._range(key), self._pending(key)]

    def _ask(
        self,
        kind: str,
        opcode: Opcode,
        key: str,
        words: Sequence[Any] = (),
        arguments: Sequence[Value] = (),
        convert: Callable[[Any], Value] = plain,
    ) -> Step:
        command = (opcode, key.encode(), *words)
        return on_key(kind, key, arguments, command, _or_code_word(convert))

    def _id(self) -> int:
        """Return a recently used id, or the next one."""
        return max(self._made + self._dice.randrange(-8, 2), 1)

    # -------------------------------------------------------------------- entries

    def _add(self, key: str) -> Step:
        self._made += 1
        # Sometimes use an older id, which another client's entry may have overtaken.
        id_ = max(self._made - self._dice.choice((0, 0, 0, 3)), 1)
        value = f"{self._made}."
        words = (1, int(TrimKind.NONE), 0, 0, 0, id_, 0, b"f", value.encode())
        return self._ask("xadd", Opcode.XADD, key, words, (id_, value))

    def _range(self, key: str) -> Step:
        words = (0, 0, _HIGHEST, _HIGHEST, -1, 0)
        return self._ask("xrange", Opcode.XRANGE, key, words, convert=_entries)

    def _size(self, key: str) -> Step:
        return self._ask("xlen", Opcode.XLEN, key)

    def _read(self, key: str) -> Step:
        id_ = self._id()
        command = (Opcode.XREAD, 0, 1, key.encode(), id_, 0)
        return on_key("xread", key, (id_,), command, _or_code_word(_of_first_key))

    def _remove(self, key: str) -> Step:
        id_ = self._id()
        return self._ask("xdel", Opcode.XDEL, key, (id_, 0), (id_,))

    def _trim(self, key: str) -> Step:
        words = (int(TrimKind.LENGTH), 5, 0, 0)
        return self._ask("xtrim", Opcode.XTRIM, key, words, (5,))

    def _set_last(self, key: str) -> Step:
        id_ = self._id()
        return self._ask("xsetid", Opcode.XSETID, key, (id_, 0, None, None, None), (id_,))

    # -------------------------------------------------------------------- the group

    def _consumer(self) -> str:
        return self._dice.choice(_CONSUMERS)

    def _create(self, key: str) -> Step:
        words = (_GROUP, 0, 0, None, 1)
        return self._ask("xgroupcreate", Opcode.XGROUP_CREATE, key, words)

    def _restart(self, key: str) -> Step:
        return self._ask("xgroupsetid", Opcode.XGROUP_SETID, key, (_GROUP, 0, 0, None))

    def _destroy(self, key: str) -> Step:
        return self._ask("xgroupdestroy", Opcode.XGROUP_DESTROY, key, (_GROUP,))

    def _join(self, key: str) -> Step:
        """Create an idle consumer; the reply only shows whether the key exists."""
        words = (_GROUP, b"idle")
        return self._ask(
            "xnews", Opcode.XGROUP_CREATECONSUMER, key, words, convert=lambda _: None
        )._replace(kind="exists", convert=lambda reply: int(not _is_missing(reply)))

    def _leave(self, key: str) -> Step:
        consumer = self._consumer()
        words = (_GROUP, consumer.encode())
        return self._ask("xgroupleave", Opcode.XGROUP_DELCONSUMER, key, words, (consumer,))

    def _deliver(self, key: str) -> Step:
        consumer = self._consumer()
        command = (
            Opcode.XREADGROUP, 1, 0, _GROUP, consumer.encode(), 1, key.encode(), None, None
        )  # fmt: skip
        return on_key("xreadgroup", key, (consumer,), command, _or_code_word(_of_first_key))

    def _acknowledge(self, key: str) -> Step:
        id_ = self._id()
        return self._ask("xack", Opcode.XACK, key, (_GROUP, id_, 0), (id_,))

    def _claim(self, key: str) -> Step:
        consumer, id_ = self._consumer(), self._id()
        words = (_GROUP, consumer.encode(), 0, None, None, None, 0, 1, 0, 0, id_, 0)
        return self._ask("xclaim", Opcode.XCLAIM, key, words, (consumer, id_))

    def _claim_first(self, key: str) -> Step:
        consumer = self._consumer()
        words = (_GROUP, consumer.encode(), 0, 0, 0, 1, 1)
        return self._ask(
            "xautoclaim", Opcode.XAUTOCLAIM, key, words, (consumer,), lambda reply: plain(reply[1])
        )

    def _remove_with(self, key: str) -> Step:
        policy, id_ = self._dice.choice(list(RefPolicy)), self._id()
        return self._ask("xdelex", Opcode.XDELEX, key, (int(policy), id_, 0), (policy.name, id_))

    def _finish(self, key: str) -> Step:
        policy, id_ = self._dice.choice(list(RefPolicy)), self._id()
        words = (_GROUP, int(policy), id_, 0)
        return self._ask("xackdel", Opcode.XACKDEL, key, words, (policy.name, id_))

    def _add_with(self, key: str) -> Step:
        self._made += 1
        policy, id_ = self._dice.choice((RefPolicy.DELREF, RefPolicy.ACKED)), self._made
        words = (1, int(TrimKind.LENGTH), 4, 0, 0, id_, 0, b"f", b"%d." % id_, int(policy))
        return self._ask("xaddwith", Opcode.XADD_WITH, key, words, (id_, f"{id_}.", policy.name, 4))

    def _trim_with(self, key: str) -> Step:
        policy = self._dice.choice((RefPolicy.DELREF, RefPolicy.ACKED))
        words = (int(TrimKind.LENGTH), 3, 0, 0, int(policy))
        return self._ask("xtrimwith", Opcode.XTRIM_WITH, key, words, (policy.name, 3))

    def _take_all(self, key: str) -> Step:
        """Read with CLAIM 0. The model has no delivery times, so the reply is sorted."""
        consumer = self._consumer()
        words = (0, 0, _GROUP, consumer.encode(), 1, key.encode(), None, None, 0)
        command = (Opcode.XREADGROUP_CLAIM, *words)
        return on_key("xreadclaim", key, (consumer,), command, _or_code_word(_sorted_ids))

    def _release(self, key: str) -> Step:
        id_ = self._id()
        return self._ask("xnack", Opcode.XNACK, key, (_GROUP, 0, None, 0, id_, 0), (id_,))

    def _restore(self, key: str) -> Step:
        """Replace the stream by one whose only entry is released."""
        self._made += 1
        id_ = (self._made, 0)
        group = StoredGroup(_GROUP, id_, 1, {}, [Delivery(*id_, b"", FIRST_RELEASED, 1)])
        stream = StoredStream(id_, 1, (0, 0), [(*id_, (b"f", b"restored"))], [group])
        words = (int(CopyFlag.REPLACE), None, 0, Stream.type_code, msgspec.msgpack.encode(stream))
        return self._ask("xrestore", Opcode.RESTORE_RELEASED, key, words, (self._made, "restored"))

    def _pending(self, key: str) -> Step:
        words = (_GROUP, 0, 0, 0, _HIGHEST, _HIGHEST, 1000, None)
        return self._ask(
            "xpending", Opcode.XPENDING, key, words,
            convert=lambda reply: tuple((plain(one[0]), plain(one[1])) for one in reply),
        )  # fmt: skip

    def _claimable(self, key: str) -> Step:
        return self._ask("xclaimable", Opcode.STREAM_IDLE, key, (_GROUP, 0), convert=len)

    def _news(self, key: str) -> Step:
        command = (Opcode.XINFO, int(InfoKind.NEWS), key.encode(), _GROUP, 0)
        return on_key("xnews", key, (), command, _or_code_word(plain))

    # ---- ---------------------------------------------------------------- HyperLogLog

    def _count_also(self, key: str) -> Step:
        elements = self._dice.sample(_ELEMENTS, self._dice.randrange(1, 3))
        return self._ask("pfadd", Opcode.PFADD, key, encoded(elements), elements)

    def _count(self, key: str) -> Step:
        return self._ask("pfcount", Opcode.PFCOUNT, key)

    def _merge(self, key: str) -> Step:
        return self._ask("pfmerge", Opcode.PFMERGE, key)


def _is_missing(reply: Any) -> bool:
    return isinstance(reply, ErrorReply) and reply.message.startswith("ERR")


def _or_code_word(convert: Callable[[Any], Value]) -> Callable[[Any], Value]:
    """Wrap a converter so that an error becomes its code."""
    return lambda reply: (
        reply.message.split()[0] if isinstance(reply, ErrorReply) else convert(reply)
    )


def _entries(reply: Any) -> Value:
    """Return entries as pairs of the first number of the id and the value."""
    return tuple((int(id_.split(b"-")[0]), plain(fields[1])) for id_, fields in reply)


def _of_first_key(reply: Any) -> Value:
    """Return the entries read from the only stream."""
    return None if isinstance(reply, NullArray) else _entries(reply[1])


def _sorted_ids(reply: Any) -> Value:
    """Return the first numbers of the ids read from the only stream, ascending."""
    entries = [] if isinstance(reply, NullArray) else reply[1]
    return tuple(sorted(int(entry[0].split(b"-")[0]) for entry in entries))
