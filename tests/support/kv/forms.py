"""The forms in which a write can reach the store."""

from raftkv.kv.apply.gateway_sessions import GATEWAY_OWNER, session_field
from raftkv.kv.catalog.opcodes import Opcode
from tests.support.kv.commands import command, counted, multi, parsed

ONCE = int(Opcode.ONCE)
CALL = "return redis.call(unpack(ARGV))"


def gateway_session(leader):
    return session_field(*leader.take((int(Opcode.SESSION_OPEN), 99_000, GATEWAY_OWNER)))


def own_session(leader):
    return leader.take((int(Opcode.SESSION_OPEN), 99_000))[0]


def script(line):
    return command("EVAL", CALL, 0, *line.split())


FORMS = {
    "plain": lambda _, line: parsed(line),
    "multi": lambda _, line: multi(parsed(line)),
    "txn": lambda _, line: (int(Opcode.TXN), 0, *counted([parsed(line)]), 0),
    "script": lambda _, line: script(line),
    "script in multi": lambda _, line: multi(script(line)),
    "once": lambda leader, line: (ONCE, own_session(leader), 1, 1, *parsed(line)),
    "gateway": lambda leader, line: (ONCE, gateway_session(leader), 1, 1, *parsed(line)),
    "gateway's script": lambda leader, line: (ONCE, gateway_session(leader), 1, 1, *script(line)),
}
