"""The parts of the production profile that need no nodes: options, bandwidth and the callers."""

import threading

import pytest

from tests.chaos import exactly_once, year
from tests.support.chaos.rolling import Callers
from tests.support.chaos.shaper import QUEUE_S, Bottleneck


@pytest.mark.parametrize(
    ("script", "options", "reason"),
    [
        (year, "--production", "files of its own"),
        (year, "--mbit 20", "files of its own"),
        (exactly_once, "--via gateway", "finds the leader itself"),
        (exactly_once, "--delay-ms -1", "0 or more"),
    ],
)
def test_a_script_says_why_it_refuses_an_option(script, options, reason, capsys):
    with pytest.raises(SystemExit, match="2"):
        script.main(options.split())
    assert reason in capsys.readouterr().err


def test_a_link_paces_a_burst_and_drops_what_its_queue_cannot_hold():
    link = Bottleneck()
    sent_s = [one for _ in range(1000) if (one := link.send(1500, mbit=12, now_s=0.0))]
    assert sent_s[:3] == pytest.approx([0.001, 0.002, 0.003])
    assert sent_s[-1] == pytest.approx(QUEUE_S, abs=0.002)
    assert link.send(1500, mbit=12, now_s=9.0) == pytest.approx(9.001)


def test_callers_report_lost_and_repeated_writes_and_errors():
    values, exhausted = [1, 2, 2, 4], threading.Event()

    def increment(_key):
        if not values:
            exhausted.set()
            raise TimeoutError
        return values.pop(0)

    with Callers(None, increment, 1) as callers:
        assert exhausted.wait(60)
    assert callers.errors[:3] == [
        "count:0 went from 2 to 2",
        "count:0 went from 2 to 4",
        "count:0: TimeoutError()",
    ]
