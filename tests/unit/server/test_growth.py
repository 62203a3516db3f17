"""No command's cost grows faster than its job; see `tests.support.growth.run`."""

import pytest

from raftkv.kv import store
from raftkv.kv.catalog.opcodes import Opcode
from raftkv.kv.catalog.table import ROWS
from raftkv.server.commands import bounds, registry
from tests.support.costs import seconds
from tests.support.growth.bench import Bench
from tests.support.growth.run import findings, matching
from tests.support.growth.scenes import SCENES
from tests.support.growth.trials import all_trials, commands_without_wide_case

pytestmark = pytest.mark.slow

# They are measured only as far as their refusal.
REFUSED = {
    *("OBJECT|FREQ", "SCRIPT|KILL", "FUNCTION|KILL", "CLIENT|CACHING", "ACL|LOAD"),
    *("RAFT|MEMBER", "RAFT|TRANSFER", "RAFT|KILL", "RAFT|MOVER"),
}
SAMPLE = (
    r"many arguments: (ACL SETUSER other <[~&]|COMMAND GETKEYSANDFLAGS DEL|P?SUBSCRIBE)"
    r"|own channels: (SUBSCRIBE k|PING)"
    r"|own patterns: PUBSUB NUMPAT"
    r"|connections: CLIENT KILL <"
    r"|libraries: FUNCTION (LOAD #|DELETE|FLUSH$)"
    r"|many fields: H(GET|SET|GETALL) "
)


def test_every_command_has_a_trial_in_every_scene():
    for setting in ("surplus arguments", *SCENES):
        tried = {trial.row.name for trial in all_trials() if trial.setting.name == setting}
        assert tried == {row.name for row in ROWS}, setting
    assert commands_without_wide_case() == [], "add them to tests/support/growth/wide.py"


def test_every_command_has_a_trial_that_succeeds():
    bench, succeeded = Bench(), set()
    for trial in matching("keys: "):
        client = bench.connect()
        if not bench.measure(seconds, client, trial.prepare(bench, client, 1)).error:
            succeeded.add(trial.row.name)
        client.lose()
    assert {row.name for row in ROWS} - succeeded == REFUSED


def test_a_sample_of_the_trials_passes():
    assert findings(matching(SAMPLE)) == []


@pytest.mark.long
@pytest.mark.parametrize("setting", dict.fromkeys(trial.setting.name for trial in all_trials()))
def test_all_trials_pass(setting):
    assert findings(matching(f"{setting}: ")) == []


def _search_each(arguments):
    """Take quadratic time inside C, and no memory."""
    for one in arguments:
        arguments.count(one)


def _plant_locally(patch, name, waste):
    handler = registry.HANDLERS[name]

    def wasteful(context, arguments):
        waste(context, arguments)
        return handler(context, arguments)

    patch.setitem(registry.HANDLERS, name, wasteful)


class TestPlantedCosts:
    def found(self, pattern, plant):
        """Return the one finding that appears with a planted cost."""
        trials = matching(pattern)
        assert findings(trials) == []
        with pytest.MonkeyPatch.context() as patch:
            plant(patch)
            # A busy machine can only hide it, by slowing down the smaller request.
            (finding,) = findings(trials) or findings(trials) or findings(trials)
        return finding

    def test_a_quadratic_local_command(self):
        def plant(patch):
            _plant_locally(patch, "pubsub|numsub", lambda _, arguments: _search_each(arguments))

        assert "µs became" in self.found("many arguments: PUBSUB NUMSUB", plant)

    def test_a_quadratic_logged_command(self):
        handler = store._HANDLERS[Opcode.SADD]

        def wasteful(keyspace, command):
            _search_each(command)
            return handler(keyspace, command)

        def plant(patch):
            patch.setitem(store._HANDLERS, int(Opcode.SADD), wasteful)

        assert "µs became" in self.found("many arguments: SADD", plant)

    def test_a_copy_of_the_state(self):
        def plant(patch):
            _plant_locally(
                patch, "subscribe", lambda context, _: {*context.client.mailbox.channels}
            )

        assert "bytes became" in self.found("own channels: SUBSCRIBE k", plant)

    def test_a_price_that_is_too_low(self):
        def plant(patch):
            patch.setattr(bounds, "_ARGUMENT_BYTES", 100)

        assert "its price is" in self.found("many arguments: UNSUBSCRIBE", plant)
