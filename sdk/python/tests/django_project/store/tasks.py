"""Tasks that a worker discovers."""
# mypy: disable-error-code="untyped-decorator"

import os
import sys
from typing import Any

from django.dispatch import receiver

from dtask.django.api import signals, tasks


@tasks.task
def echo(*args: Any, **kwargs: Any) -> Any:
    return args, kwargs


@tasks.task
async def double(number: int) -> int:
    return 2 * number


@tasks.task
def fail(text: str) -> None:
    raise KeyError(text)


@tasks.task
def repeat(text: str, times: int) -> str:
    return text * times


@tasks.task
def leave() -> None:
    sys.exit(3)


@tasks.task
def unserializable() -> object:
    return object()


@tasks.task
def crash() -> None:
    os._exit(1)


@tasks.task(takes_context=True)
def fail_with_attempt(context: Any) -> None:
    raise KeyError(f"{context.task_result.id} {context.attempt}")


@receiver(signals.task_finished)
def broken_receiver(task_result: Any, **_: object) -> None:
    if task_result.args == ["break the receiver"]:
        raise RuntimeError("on purpose")
