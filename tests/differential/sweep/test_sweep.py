"""Every command with odd arguments, in every context, on real nodes; `run` has the rules."""

import pytest

from tests.support.sweep.differences import ACCEPTED
from tests.support.sweep.plans import full_plan, short_plan
from tests.support.sweep.run import running_sweep

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("redis_server")]


def test_a_sample_of_every_command_matches_redis(tmp_path):
    with running_sweep(tmp_path) as sweep:
        assert sweep.gaps() == ["nothing was compared"]
        sweep.run(short_plan())
        sweep.restart(everything=False)
    assert not sweep.findings, "\n".join(sweep.findings)
    assert sweep.compared.total() > sweep.sent.total() / 2
    if sweep.missing:
        pytest.skip(min(sweep.missing))


@pytest.mark.long
def test_every_odd_argument_of_every_command_matches_redis(tmp_path):
    with running_sweep(tmp_path) as sweep:
        sweep.run(full_plan())
        sweep.restart(everything=True)
    assert not sweep.findings, "\n".join(sweep.findings)
    assert sweep.compared.total() > sweep.sent.total() / 2
    if sweep.missing:
        pytest.skip(min(sweep.missing))
    assert not sweep.gaps()
    unused = [one for one in ACCEPTED if not sweep.used[one] and not one.is_rare]
    assert not unused, "these differences are gone: remove their entries"
