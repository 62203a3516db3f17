"""PUBLISH and SPUBLISH in the log, while `durable-pubsub` is on. They change no state."""

from __future__ import annotations

from typing import Final

from raftkv.kv.catalog.opcodes import Command, Opcode
from raftkv.kv.commands.operation import NO_KEYS, Cost, Operation
from raftkv.kv.state.keyspace import Keyspace
from raftkv.kv.state.local.recent_messages import CHANNEL, SHARD_CHANNEL

_PUBLISH: Final = int(Opcode.PUBLISH)


def message_command(channel: bytes, text: bytes, receivers: int, *, sharded: bool) -> Command:
    return (_PUBLISH, channel, text, int(sharded), receivers)


def publish(keyspace: Keyspace, command: Command) -> object:
    """Have this node deliver a message, unless the command around it is rolled back.

    The result is the leader's count, because the nodes know different subscribers.

    Operands: channel, message, 1 for a shard channel or 0, number of receivers.
    """
    _, channel, text, sharded, receivers = command
    if type(channel) is not bytes or type(text) is not bytes or type(receivers) is not int:
        raise TypeError("a logged message has an operand of a wrong type")
    local, message = keyspace.local, (channel, text, SHARD_CHANNEL if sharded else CHANNEL)
    if local.events is None:
        local.published.append(message)
    else:
        # In its place among the keyspace events, which are rolled back too.
        local.events.add_messages([message])
    return receivers


OPERATIONS: Final = {Opcode.PUBLISH: Operation(publish, NO_KEYS, Cost.PLAIN)}
