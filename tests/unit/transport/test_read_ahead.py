"""Input that is kept in blocks behind a buffer."""

import random

from raftkv.transport.read_ahead import BLOCK_BYTES, ReadAhead


def test_input_comes_out_in_order_through_a_short_buffer():
    chance, buffer = random.Random(1), bytearray()
    ahead, added, taken = ReadAhead(buffer), bytearray(), bytearray()
    for step in range(400):
        if step < 200 and chance.random() < 0.7:
            data = chance.randbytes(chance.choice((1, 1000, BLOCK_BYTES)))
            ahead.add(data)
            added += data
        else:
            size = chance.choice((1, 1000, BLOCK_BYTES))
            taken += buffer[:size]
            del buffer[:size]
            ahead.refill()
        assert len(taken) + len(buffer) + ahead.size == len(added)
        assert len(buffer) < 3 * BLOCK_BYTES
        assert buffer or not ahead.size
    assert taken == added
