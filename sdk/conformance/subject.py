"""The worker under test as a process, and the files in which its handlers leave signs of life."""

import asyncio
import os
import secrets
import signal
import sys
import time
from collections.abc import Mapping
from pathlib import Path

from . import namespace
from .leader import NAME_PREFIX, Failed

SLOTS = 4
# Linux shares the CPU equally among sessions. With a session each, the workers would starve their leader and any test
# that runs beside them. Python 3.10 has no other way to give a process a group of its own.
OWN_GROUP = {"process_group": 0} if sys.version_info >= (3, 11) else {"start_new_session": True}


class Subject:
    """One process of the worker under test."""

    def __init__(self, command: list[str], folder: Path) -> None:
        self.command, self.folder = command, folder
        self.name = NAME_PREFIX + secrets.token_hex(6)
        self.log = folder / "worker.log"
        self.process: asyncio.subprocess.Process | None = None
        self.launcher: tuple[str, ...] = ()
        """The command that runs the worker as PID 1, if a check asks for that."""

    async def start(self, servers: str, more: Mapping[str, str] | None = None) -> None:
        environment = {
            **os.environ,
            "DTASK_SERVER": servers,
            "DTASK_NAME": self.name,
            "DTASK_SLOTS": str(SLOTS),
            "DTASK_LEASE": "15s",
            "DTASK_DRAIN_TIMEOUT": "3s",
            **(more or {}),
        }
        with self.log.open("ab") as log:
            self.process = await asyncio.create_subprocess_exec(
                *self.launcher, *self.command, env=environment, stdin=asyncio.subprocess.DEVNULL, stdout=log,
                stderr=log, **OWN_GROUP,
            )

    def signal(self, number: int) -> None:
        if self.process is not None and self.process.returncode is None:
            os.kill(namespace.first_process(self.process.pid) if self.launcher else self.process.pid, number)

    async def exit_code(self, within: float) -> int:
        assert self.process is not None
        try:
            return await asyncio.wait_for(self.process.wait(), within)
        except TimeoutError:
            raise Failed(f"the worker process did not exit within {within} s") from None

    @property
    def ended(self) -> bool:
        return self.process is not None and self.process.returncode is not None

    async def kill(self) -> None:
        if self.process is None:
            return
        try:
            os.killpg(self.process.pid, signal.SIGKILL)
        except ProcessLookupError:
            pass
        await self.process.wait()

    def last_words(self) -> str:
        lines = self.log.read_text(errors="replace").splitlines() if self.log.exists() else []
        return "\n".join(f"    | {line}" for line in lines[-12:])


class Trace:
    """What one handler has written: `s`, a `.` every 50 ms, `c` when it was asked to end."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def payload(self, seconds: float) -> dict[str, object]:
        return {"file": str(self.path), "seconds": seconds}

    @property
    def text(self) -> str:
        return self.path.read_text("utf-8") if self.path.exists() else ""

    async def starts(self, within: float = 5) -> None:
        deadline = time.monotonic() + within
        while "." not in self.text:
            if time.monotonic() > deadline:
                raise Failed(f"the handler did not start within {within} s")
            await asyncio.sleep(0.02)

    async def lives(self, within: float = 1.5) -> bool:
        """Whether it writes at present; a busy machine may hold it up for a moment."""
        before, deadline = len(self.text), time.monotonic() + within
        while time.monotonic() < deadline:
            await asyncio.sleep(0.05)
            if len(self.text) > before:
                return True
        return False

    async def must_live(self, when: str) -> None:
        if not await self.lives():
            raise Failed(f"{when}: the handler has stopped but should still be running")

    async def must_be_dead(self, when: str) -> None:
        if await self.lives(0.7):
            raise Failed(f"{when}: the handler is still running but should have stopped")
