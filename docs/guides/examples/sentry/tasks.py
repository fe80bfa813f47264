"""Reports each failed attempt to Sentry, with the task's id and tags."""

from collections.abc import Awaitable, Callable
from typing import Any

import sentry_sdk

import dtask

# Reads the DSN from SENTRY_DSN. If you use Sentry's logging integration, which is the default before version 3, the
# logger `dtask.worker` reports each failed attempt as well, including timeouts and crashed child processes.
sentry_sdk.init()

app = dtask.App()


@app.execution_middleware
async def report_to_sentry(context: dtask.Context, call_next: Callable[[], Awaitable[Any]]) -> Any:
    with sentry_sdk.isolation_scope() as scope:
        scope.set_tags({**context.tags, "dtask.task.id": context.task_id, "dtask.attempt": context.attempt})
        scope.set_transaction_name(context.type)
        try:
            return await call_next()
        except dtask.Again:
            raise
        except Exception:
            sentry_sdk.capture_exception()
            raise


@app.task(retries=1, retry_delay="100ms")
def charge(cents: int) -> int:
    if dtask.Context.current().attempt == 1:
        raise ConnectionError("the bank is not responding")
    return cents
