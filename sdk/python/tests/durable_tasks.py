"""A durable function for a worker process that a test kills."""

import os
import signal
from pathlib import Path

import dtask

app = dtask.App()


def note(file: Path, dies: bool) -> str:
    earlier = file.read_text()
    file.write_text(f"{earlier}{dtask.idempotency_key()}\n")
    if dies and dtask.idempotency_key() not in earlier:
        os.kill(os.getpid(), signal.SIGKILL)
    return str(os.getpid())


@app.durable(retry_delay="10ms")
async def survive(flow: dtask.Flow, file: Path) -> list[str]:
    return [await flow.step("first", note, file, False), await flow.step("second", note, file, True)]
