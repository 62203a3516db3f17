"""The warning about scripts that are refused again and again."""

import itertools

import pytest

from raftkv.config.schema import Limits
from raftkv.kv.lua.effects import ScriptClock, Scripting
from raftkv.kv.lua.refusals import QUIET_MS, REFUSALS_MIN, SCRIPTS_MAX, ScriptRefusals
from raftkv.kv.state.system.script_cache import digest_of
from tests.support.kv.commands import command, multi
from tests.support.kv.driver import apply_scripts, store_at

ENDLESS = "while true do end"
SLOW = "ERR script took longer than 10 ms (timing.script_timeout_ms): nothing of it was done"


def ticking():
    return Scripting(Limits(), ScriptClock(itertools.count().__next__, 10))


@pytest.mark.parametrize("form", ["plain", "multi", "read"])
def test_the_third_refusal_names_script_limit_and_remedy(form):
    store, scripts = store_at(), ticking()
    store.run_scripts_with(scripts)
    script = command("EVAL", ENDLESS, 0)
    for _ in range(REFUSALS_MIN):
        assert not scripts.refusals.warning
        if form == "read":
            store.execute(command("EVAL_RO", ENDLESS, 0))
        else:
            apply_scripts(store, scripts, (1, 1, 1), [multi(script) if form == "multi" else script])
    warning = scripts.refusals.warning
    assert digest_of(ENDLESS.encode()).decode() in warning
    assert "(timing.script_timeout_ms)): raise that limit, or let the script do less" in warning


def test_a_scripts_own_error_is_no_refusal():
    store, scripts = store_at(), ticking()
    for script in (f"error('{SLOW}')", f"return redis.error_reply('{SLOW}')") * REFUSALS_MIN:
        apply_scripts(store, scripts, (1, 1, 1), [command("EVAL", script, 0)])
    assert not scripts.refusals.warning


def test_the_warning_ends_by_itself_and_the_count_starts_again():
    clock = [0]
    refusals = ScriptRefusals(lambda: clock[0])
    for _ in range(REFUSALS_MIN):
        clock[0] += QUIET_MS - 1
        refusals.note("it", SLOW)
    assert refusals.warning
    clock[0] += QUIET_MS
    assert not refusals.warning
    refusals.note("it", SLOW)
    assert not refusals.warning


def test_many_scripts_take_bounded_memory_and_hide_none_that_repeats():
    refusals = ScriptRefusals(lambda: 0)
    for _ in range(REFUSALS_MIN):
        refusals.note("the poll", SLOW)
    for number in range(3 * SCRIPTS_MAX):
        refusals.note(f"script {number}", SLOW)
    assert refusals.warning.startswith("the poll is refused")
    for number in range(3 * SCRIPTS_MAX):
        for _ in range(REFUSALS_MIN):
            refusals.note(f"script {number}", SLOW)
    assert refusals.warning.endswith(f"and so are {SCRIPTS_MAX - 3} more")
