"""A TCP proxy on loopback that adds latency and limits bandwidth, for the tests of the SDKs.

Usage: slow_link.py ROUND_TRIP_MS MEGABITS HOST:PORT...

It prints one local address for each target, separated by commas, and exits when stdin closes. All connections share
the bandwidth of each direction. Senders are not slowed down, as on a link with very large buffers.
"""

import asyncio
import contextlib
import sys
import time
from collections.abc import Awaitable, Callable
from functools import partial

CHUNK_BYTES = 4096


class Direction:
    """One direction of the link."""

    def __init__(self, delay: float, bytes_per_second: float) -> None:
        self.delay = delay
        self._bytes_per_second = bytes_per_second
        self._busy_until = 0.0

    async def carry(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Copies a stream. Connections take turns on the link, one chunk at a time."""
        in_flight: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue()
        delivering = asyncio.create_task(_deliver(in_flight, writer))
        with contextlib.suppress(ConnectionError):
            while not delivering.done() and (chunk := await reader.read(CHUNK_BYTES)):
                # Up to 20 ms of unused capacity makes up for timers that fire late.
                self._busy_until = max(self._busy_until, time.monotonic() - 0.02) + len(chunk) / self._bytes_per_second
                await _sleep_until(self._busy_until)
                in_flight.put_nowait((time.monotonic() + self.delay, chunk))
        in_flight.put_nowait((0.0, b""))
        await delivering


async def _deliver(in_flight: asyncio.Queue[tuple[float, bytes]], writer: asyncio.StreamWriter) -> None:
    with contextlib.closing(writer), contextlib.suppress(ConnectionError):
        while (item := await in_flight.get())[1]:
            await _sleep_until(item[0])
            writer.write(item[1])
            await writer.drain()


async def _sleep_until(moment: float) -> None:
    await asyncio.sleep(max(moment - time.monotonic(), 0))


async def _relay(
    target: str, up: Direction, down: Direction, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    # The TCP handshake takes one round trip.
    await asyncio.sleep(up.delay + down.delay)
    host, port = target.rsplit(":", 1)
    with contextlib.closing(writer), contextlib.suppress(ConnectionError):
        far_reader, far_writer = await asyncio.open_connection(host, port)
        await asyncio.gather(up.carry(reader, far_writer), down.carry(far_reader, writer))


async def main(round_trip_ms: str, megabits: str, *targets: str) -> None:
    up, down = (Direction(float(round_trip_ms) / 2000, float(megabits) * 125_000) for _ in range(2))
    servers = []
    for target in targets:
        relay: Callable[..., Awaitable[None]] = partial(_relay, target, up, down)
        servers.append(await asyncio.start_server(relay, "127.0.0.1", 0))
    print(",".join(f"127.0.0.1:{server.sockets[0].getsockname()[1]}" for server in servers), flush=True)
    await asyncio.to_thread(sys.stdin.read)
    # Open connections are cancelled on exit, which Python 3.11 would log.
    asyncio.get_running_loop().set_exception_handler(lambda loop, context: None)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
