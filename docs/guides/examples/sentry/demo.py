"""Runs a task on a worker in this process, and prints the events that Sentry would receive."""

import asyncio
from typing import Any

import sentry_sdk
from sentry_sdk.transport import Transport
from tasks import app, charge

import dtask

events: list[Any] = []


class InMemory(Transport):  # type: ignore[misc]
    def capture_envelope(self, envelope: Any) -> None:
        if event := envelope.get_event():
            events.append(event)


async def main() -> None:
    worker = dtask.Worker(app)
    serving = asyncio.create_task(worker.serve())
    async with app.async_client() as client:
        job = await client.submit(charge.call(500), id="order-17", tags={"tenant": "acme"})
        print(await job)
    worker.drain()
    await serving


sentry_sdk.init(transport=InMemory())
asyncio.run(main())
for event in events:
    print(event["transaction"], event["exception"]["values"][0]["type"], event["tags"])
