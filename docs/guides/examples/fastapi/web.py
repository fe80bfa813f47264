import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI

import dtask

tasks = dtask.App()
client = tasks.async_client()


@tasks.task
async def welcome(user: str) -> str:
    return f"welcomed {user}"


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    """Runs a worker in the web server's process. To scale them separately, run `python -m dtask work web:tasks`."""
    worker = dtask.Worker(tasks)
    serving = asyncio.create_task(worker.serve())
    async with client:
        yield
    worker.drain()
    await serving


api = FastAPI(lifespan=lifespan)


@api.post("/users/{user}", status_code=202)
async def sign_up(user: str) -> dict[str, str]:
    job = await welcome.submit_async(user)
    return {"job": job.id}


@api.get("/jobs/{id}")
async def result(id: str) -> dict[str, str]:
    return {"result": await client.result(id, timeout=30)}
