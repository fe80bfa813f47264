from collections.abc import Awaitable, Callable
from typing import Any

from flask import Flask, current_app

import dtask

site = Flask(__name__)
site.config["GREETING"] = "welcomed"
tasks = dtask.App()


@tasks.execution_middleware
async def app_context(context: dtask.Context, call_next: Callable[[], Awaitable[Any]]) -> Any:
    """Lets tasks use `current_app` and extensions such as Flask-SQLAlchemy."""
    with site.app_context():
        return await call_next()


@tasks.task
def welcome(user: str) -> str:
    return f"{current_app.config['GREETING']} {user}"


@site.post("/users/<user>")
def sign_up(user: str) -> tuple[dict[str, str], int]:
    return {"job": welcome.submit(user).id}, 202


@site.get("/jobs/<id>")
def result(id: str) -> dict[str, str]:
    return {"result": tasks.client.result(id, timeout=30)}
