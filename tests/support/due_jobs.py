"""A script that promotes the due jobs of a delayed queue, as queue libraries have one."""

from __future__ import annotations

KEYS = DELAYED, READY, WAKEUPS = ("queue:delayed", "queue:ready", "queue:wakeups")

# Moves all jobs whose score is at most ARGV[1], adds a wake-up for each, and returns them.
PROMOTE = """
local delayed, ready, wakeups = unpack(KEYS)
local due = redis.call('ZRANGEBYSCORE', delayed, '-inf', ARGV[1])
if #due > 0 then redis.call('ZREMRANGEBYRANK', delayed, 0, #due - 1) end
local moved = 0
while moved < #due do
  local group = math.min(100, #due - moved)
  redis.call('RPUSH', ready, unpack(due, moved + 1, moved + group))
  for _ = 1, group do redis.call('RPUSH', wakeups, 1) end
  moved = moved + group
end
return due
"""


def job(number: int, size: int) -> bytes:
    return (b"%d," % number * (size // 2))[:size]


def similar_job(number: int, size: int) -> bytes:
    """Return a job that differs from the others only in an id, which Lua's hash passes over."""
    return (b'{"id":%d,' % number).ljust(size, b"x")


def promotion(now: int) -> tuple[str | int, ...]:
    """Return the request that promotes the jobs that are due at `now`."""
    return ("EVAL", PROMOTE, len(KEYS), *KEYS, now)
