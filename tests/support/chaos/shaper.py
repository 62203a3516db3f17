"""Delays, throttles, drops, duplicates and reorders the packets of a tunnel device.

`network` starts it and configures it on standard input, one JSON object per line. Each maps
`from>to` to the minimum delay and the jitter in milliseconds, the shares of dropped and
duplicated packets, and the bandwidth in Mbit/s. It prints the device name first, and exits at the
end of its input.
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
from collections import defaultdict

_DEVICE = b"shaped0"
_SET_DEVICE = 0x400454CA
_PACKETS_WITHOUT_HEADER = 0x1001
# Limit: packets held at once; further ones are dropped, as by a full switch.
_HELD_MAX = 20_000
# A link queues what it can send in this time, and a slow one at least ten full packets.
QUEUE_S = 0.05
_QUEUE_BYTES_MIN = 15_000
_UNSHAPED = (0.0,) * 5


class Bottleneck:
    """One direction of a link: it sends one packet at a time, from a drop-tail queue."""

    def __init__(self) -> None:
        self._idle_s = 0.0

    def send(self, size: int, mbit: float, now_s: float) -> float | None:
        """Return when the packet will have been sent, or None if the queue is full."""
        if not mbit:
            return now_s
        rate = mbit * 1e6 / 8
        if self._idle_s - now_s > max(QUEUE_S, _QUEUE_BYTES_MIN / rate):
            return None
        self._idle_s = max(self._idle_s, now_s) + size / rate
        return self._idle_s


def main() -> int:
    """Forward until the input ends."""
    device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(device, _SET_DEVICE, struct.pack("16sH22x", _DEVICE, _PACKETS_WITHOUT_HEADER))
    print(_DEVICE.decode(), flush=True)
    links: dict[bytes, list[float]] = {}
    bottlenecks: dict[bytes, Bottleneck] = defaultdict(Bottleneck)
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
                direction = packet[12:20]
                delay_ms, jitter_ms, loss, doubles, mbit = links.get(direction, _UNSHAPED)
                sent_s = bottlenecks[direction].send(len(packet), mbit, now_s)
                if sent_s is None:
                    continue
                copies = 2 if doubles and dice.random() < doubles else 1
                for _ in range(copies):
                    if len(held) < _HELD_MAX and not (loss and dice.random() < loss):
                        due_s = sent_s + (delay_ms + jitter_ms * dice.random()) / 1000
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
