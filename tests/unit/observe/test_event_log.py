"""What is told later of what happened."""

from __future__ import annotations

from raftkv.observe.event_log import KIND_MAX, RECORDED_FIELDS, EventLog


def test_events_are_numbered_and_told_in_order() -> None:
    times = iter(range(100, 200))
    journal = EventLog(lambda: next(times))
    journal.note("peer_link_up", {"node": "n2", "side": "dialer"})
    journal.note("leader_changed", {"role": "leader", "term": 3, "leader": "n1", "silent_ms": 9})
    first, second = journal.after(0, 10)
    assert (first.number, first.at_ms, first.name, first.fields) == (
        1,
        100,
        "peer_link_up",
        {"node": "n2"},
    )
    assert second.fields == {"role": "leader", "term": 3, "leader": "n1", "silent_ms": 9}
    assert journal.after(1, 10) == [second]
    assert journal.after(0, 1) == [first]
    assert journal.after(2, 10) == []


def test_a_flood_of_one_kind_leaves_the_others() -> None:
    journal = EventLog(lambda: 0)
    journal.note("leader_changed", {"term": 1})
    for _ in range(10 * KIND_MAX):
        journal.note("client_too_slow", {"client": "10.0.0.1:5"})
    events = journal.after(0, 10_000)
    assert len(events) == KIND_MAX + 1
    assert events[0].name == "leader_changed"


def test_keys_paths_and_addresses_are_not_recorded() -> None:
    journal = EventLog(lambda: 0)
    for name in ("command_failed", "directory_created", "peer_secret_created", "unheard_of"):
        journal.note(name, {"path": "x", "key": "x"})
    assert journal.after(0, 10) == []
    assert not {"path", "key", "value", "client", "address"} & {
        field for fields in RECORDED_FIELDS.values() for field in fields
    }


def test_a_long_field_is_cut() -> None:
    journal = EventLog(lambda: 0)
    journal.note("peer_link_down", {"node": "n2", "reason": "x" * 10_000})
    assert len(str(journal.after(0, 1)[0].fields["reason"])) == 300
