"""Delays, drops, duplicates and reorders the packets of a tunnel device.

`network` starts it and configures it on standard input, one JSON object per line. Each maps
`from>to` to the minimum delay and the jitter in milliseconds, and the shares of dropped and
duplicated packets. It prints the device name first, and exits at the end of its input.
"""

from __future__ import annotations

import fcntl
import heapq
import itertools
import json
import os
import random
import select
import socket
import struct
import sys
import time

_DEVICE = b"shaped0"
_SET_DEVICE = 0x400454CA
_PACKETS_WITHOUT_HEADER = 0x1001
# Limit: packets held at once; further ones are dropped, as by a full switch.
_HELD_MAX = 20_000


def main() -> int:
    """Forward until the input ends."""
    device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(device, _SET_DEVICE, struct.pack("16sH22x", _DEVICE, _PACKETS_WITHOUT_HEADER))
    print(_DEVICE.decode(), flush=True)
    links: dict[bytes, list[float]] = {}
    held: list[tuple[float, int, bytes]] = []
    numbers = itertools.count()
    dice = random.Random()
    pending = b""
    while True:
        wait_s = max(0.0, held[0][0] - time.monotonic()) if held else None
        ready, _, _ = select.select([device, 0], [], [], wait_s)
        if 0 in ready:
            data = os.read(0, 65536)
            if not data:
                return 0
            *lines, pending = (pending + data).split(b"\n")
            for line in lines:
                for name, shape in json.loads(line).items():
                    source, target = name.split(">")
                    links[socket.inet_aton(source) + socket.inet_aton(target)] = shape
        now_s = time.monotonic()
        if device in ready:
            for packet in _packets(device):
                # Source and destination address of the IPv4 header.
                delay_ms, jitter_ms, loss, doubles = links.get(packet[12:20], (0.0, 0.0, 0.0, 0.0))
                copies = 2 if doubles and dice.random() < doubles else 1
                for _ in range(copies):
                    if len(held) < _HELD_MAX and not (loss and dice.random() < loss):
                        due_s = now_s + (delay_ms + jitter_ms * dice.random()) / 1000
                        heapq.heappush(held, (due_s, next(numbers), packet))
        while held and held[0][0] <= now_s:
            packet = heapq.heappop(held)[2]
            try:
                os.write(device, packet)
            except OSError as error:
                # A full kernel queue also drops packets.
                print(f"lost a packet of {len(packet)} bytes: {error}", file=sys.stderr)


def _packets(device: int) -> list[bytes]:
    packets = []
    while len(packets) < 256:
        try:
            packets.append(os.read(device, 65536))
        except BlockingIOError:
            break
    return packets


if __name__ == "__main__":
    sys.exit(main())
