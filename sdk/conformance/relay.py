"""A TCP relay in front of a leader, which can make that leader look like a frozen process."""

import asyncio
from contextlib import closing, suppress

from . import ports

CHUNK_BYTES = 64 << 10


class Relay:
    """Once it is frozen, it still accepts connections, as a kernel does, but passes on no byte and closes nothing."""

    def __init__(self, target: str) -> None:
        self.address = ""
        self.is_frozen = False
        self._target = target
        self._connections: set[asyncio.Task[None]] = set()

    async def __aenter__(self) -> "Relay":
        while not self.address:
            with suppress(OSError):
                self._server = await asyncio.start_server(self._accept, ports.HOST, port := ports.claim())
                self.address = f"{ports.HOST}:{port}"
        return self

    async def __aexit__(self, *_: object) -> None:
        self._server.close()
        for task in self._connections:
            task.cancel()
        await asyncio.gather(*self._connections, return_exceptions=True)

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._connections.add(asyncio.create_task(self._relay(reader, writer)))

    async def _relay(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            far_reader, far_writer = await asyncio.open_connection(*self._target.rsplit(":", 1))
            await asyncio.gather(self._copy(reader, far_writer), self._copy(far_reader, writer))

    async def _copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            with suppress(ConnectionError):
                while (chunk := await reader.read(CHUNK_BYTES)) and not self.is_frozen:
                    writer.write(chunk)
                    await writer.drain()
            if self.is_frozen:
                await asyncio.Event().wait()
