"""A saved run is one file that needs nothing else."""

from __future__ import annotations

import base64
import gzip
import re

from raftkv.lab.replay_file import Recording, saved_run


def test_a_recording_can_be_taken_out_while_it_goes_on() -> None:
    recording = Recording()
    recording.take(b"one")
    assert gzip.decompress(recording.packed()) == b"one\n"
    recording.take(b"two")
    assert gzip.decompress(recording.packed()) == b"one\ntwo\n"


def test_a_full_recording_keeps_its_beginning() -> None:
    recording = Recording(packed_bytes_max=1)
    recording.take(b"one")
    assert not recording.is_open
    recording.take(b"two")
    assert gzip.decompress(recording.packed()) == b"one\n"


def test_the_file_holds_the_run_and_asks_for_nothing() -> None:
    packed = gzip.compress(b"{}\n")
    text = saved_run(packed).decode()
    (run,) = re.findall(r'<script type="text/plain" id="run">([^<]*)</script>', text)
    assert base64.b64decode(run) == packed
    assert text.count("</script>") == 3
    assert not re.search(r"<(link|img|iframe)|\ssrc=", text.split("<script", 1)[0])
    assert "default-src 'none'" in text
