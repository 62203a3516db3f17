"""The simulated operator loses no key that a node had the right to use."""

from types import SimpleNamespace

import pytest

from tests.support.sim.faults import encryption_keys


@pytest.mark.parametrize("is_refused", [False, True])
def test_a_borrowed_key_is_kept_after_a_crash_but_not_after_a_refusal(monkeypatch, is_refused):
    used = {}
    monkeypatch.setattr(encryption_keys, "keys_in_use", lambda _disk: used)
    keeper, disk = encryption_keys.KeyKeeper(1, "n1", lambda _kind: None), SimpleNamespace()
    while not keeper.is_mixed_up:
        keeper.hand_out(disk)
    borrowed = disk.keys.newest_id
    used[borrowed] = ["wal/1.segment"]
    if is_refused:
        keeper.refused()
    keeper.hand_out(disk)
    assert (borrowed in [key.id.hex() for key in keeper._keys]) != is_refused
