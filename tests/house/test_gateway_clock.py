"""The resuming gateway takes its time and its timers from its clock, so the simulator runs them."""

import re

from tests.support.repo import modules

CLOCKED = ("raftkv.gateway.resume", "raftkv.gateway.discovery", "raftkv.gateway.probe")
REAL = re.compile(
    r"(?:import|from) (?:time|datetime)\b|from asyncio import"
    r"|asyncio\.(?:sleep|timeout|timeout_at|wait_for)\(|timeout="
    r"|loop(?:\(\))?\.(?:time|call_later|call_at)\b"
)


def test_no_real_clock_is_used():
    sources = {name: path.read_text() for name, path in modules().items()}
    found = {name: REAL.findall(text) for name, text in sources.items() if name.startswith(CLOCKED)}
    assert found
    assert not {name: uses for name, uses in found.items() if uses}, "use gateway.clock.Clock"
    assert not [name for name in found if ".resume." in name and "SYSTEM_CLOCK" in sources[name]]
