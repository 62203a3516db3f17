"""The gateway's own connection to a node."""

import asyncio
import socket
import struct

import pytest

from raftkv.gateway.clock import SYSTEM_CLOCK
from raftkv.gateway.probe import Probe


@pytest.mark.asyncio
async def test_the_error_of_a_reset_does_not_refer_back_to_its_reader():
    async def reset(reader, writer):
        await reader.read(1)
        linger = struct.pack("ii", 1, 0)
        writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
        writer.transport.abort()

    async with await asyncio.start_server(reset, "127.0.0.1", 0) as server:
        probe = Probe(
            f"127.0.0.1:{server.sockets[0].getsockname()[1]}", None, None, None, SYSTEM_CLOCK
        )
        with pytest.raises(ConnectionResetError) as caught:
            await probe.ask()
    held = [value for entry in caught.traceback for value in entry.locals.values()]
    assert not any(isinstance(value, asyncio.StreamReader) for value in held)
