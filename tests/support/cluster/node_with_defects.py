"""A node with a defect planted in each step between commit and reply.

A defect fires when its step meets a key or value that begins with `defect:` and its name.
"""

from raftkv.__main__ import main
from raftkv.kv import store
from raftkv.kv.apply import registry
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.guard import GUARD
from raftkv.kv.state.history.history import History
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.system.sessions import Sessions
from raftkv.server.blocking.blocked_clients import BlockedClients
from raftkv.server.clients.runs import Run
from raftkv.server.forwarding.forward_recovery import LostForwards
from raftkv.server.push.key_watches import WatchHub
from raftkv.server.push.pubsub_fanout import PubSubFanout

payload_being_applied = b""


def has(name, *values):
    return f"defect:{name}:" in repr(values)


def plant(owner, attribute, fires):
    """Make a function raise after doing its work, if `fires` is true for its arguments."""
    original = getattr(owner, attribute)

    def defective(*arguments, **options):
        fired = fires(*arguments)
        result = original(*arguments, **options)
        if fired:
            raise ZeroDivisionError
        return result

    setattr(owner, attribute, defective)


def in_entry(name):
    return lambda *_: b"defect:%b:" % name.encode() in payload_being_applied


def plant_in_apply():
    apply = store.KvStore.apply

    def noting(self, index, payload, commands=None):
        global payload_being_applied
        payload_being_applied = bytes(payload)
        return apply(self, index, payload, commands)

    store.KvStore.apply = noting
    plant(store, "decode_batch", in_entry("decode"))
    plant(Keyspace, "expire_due", in_entry("expire_keys"))
    plant(Sessions, "expire_due", in_entry("expire_sessions"))
    plant(store, "set_run", in_entry("set_run"))
    plant(Keyspace, "record", in_entry("record"))
    plant(Keyspace, "roll_back", in_entry("roll_back"))
    plant(History, "enforce", in_entry("enforce"))
    plant(store, "hash_results", in_entry("hash"))


def with_defects(handler):
    def defective(keyspace, command):
        result = handler(keyspace, command)
        if has("handler", command) or has("roll_back", command):
            raise ZeroDivisionError
        if has("memory", command) and not GUARD.is_active:
            raise MemoryError
        if has("unhashable", command):
            return [1 << 70]
        # MessagePack can encode this value, but RESP cannot.
        return [bytearray(1)] if has("unencodable", command) else result

    return defective


def plant_in_commands():
    for opcode in (Opcode.APPEND, Opcode.STRLEN):
        store._HANDLERS[opcode] = with_defects(store._HANDLERS[opcode])
    plant(store, "get_run", lambda _keyspace, commands, first, _: has("get_run", commands[first]))
    keys = registry.SLICED_HANDLERS[Opcode.KEYS]

    def sliced(keyspace, command):
        result = yield from keys(keyspace, command)
        if has("sliced", command):
            raise ZeroDivisionError
        return result

    registry.SLICED_HANDLERS[Opcode.KEYS] = sliced


def plant_in_server():
    plant(Run, "resolve", lambda run, _: has("slot", run.requests[run.first : run.end]))
    plant(PubSubFanout, "publish_request", lambda _, words: has("publish", words))
    plant(LostForwards, "on_forwards_applied", in_entry("carried_out"))
    plant(WatchHub, "turn", in_entry("watches"))
    plant(BlockedClients, "serve", in_entry("blocked"))


if __name__ == "__main__":
    plant_in_apply()
    plant_in_commands()
    plant_in_server()
    main()
