"""A WSGI app for test_gevent.py. Each request checks that the blocking client yields to other greenlets."""

import os

if os.environ.get("PATCH_FIRST"):
    from gevent import monkey

    monkey.patch_all()

import socket
import time
import traceback
from collections.abc import Callable

import gevent

import dtask

app = dtask.App()
client = dtask.Client()
CALL = dtask.call("unhandled")

if os.environ.get("SUBMIT_ON_IMPORT"):
    client.submit(CALL)


def waits_end_when_another_greenlet_cancels_the_task() -> None:
    def wait(client: dtask.Client) -> str:
        return client.wait(job.id, timeout=20).status

    job = app.client.submit(CALL)
    # More clients than gevent's own thread pool has threads, and more calls than that on a shared one.
    own = [dtask.Client() for _ in range(12)]
    waiting = [gevent.spawn(wait, it) for it in [*own, *[client, app.client] * 15]]
    gevent.sleep(0.3)
    client.cancel(job.id)
    assert {it.get() for it in waiting} == {"cancelled"}
    for it in own:
        it.close()


def interrupt(call: Callable[[], object]) -> None:
    """Ends a call that would block for 10 s or more, first by a timeout and then by killing its greenlet."""
    begun = time.monotonic()
    with gevent.Timeout(0.1, False):
        call()
        raise AssertionError("the call returned")
    greenlet = gevent.spawn(call)
    gevent.sleep(0.1)
    greenlet.kill()
    assert isinstance(greenlet.value, gevent.GreenletExit) and time.monotonic() - begun < 8


def calls_can_be_interrupted() -> None:
    job = client.submit(CALL)
    interrupt(lambda: job.result(10))
    interrupt(lambda: list(client.logs(job.id, follow=True)))
    with socket.create_server(("127.0.0.1", 0)) as silent:
        with dtask.Client(f"127.0.0.1:{silent.getsockname()[1]}") as stuck:
            interrupt(lambda: stuck.submit(CALL))
    assert client.cancel(job.id).status == "cancelled"


def web(_environ: object, start_response: Callable[..., object]) -> list[bytes]:
    start_response("200 OK", [])
    try:
        waits_end_when_another_greenlet_cancels_the_task()
        calls_can_be_interrupted()
    except Exception:
        return [traceback.format_exc().encode()]
    return [b"ok"]
