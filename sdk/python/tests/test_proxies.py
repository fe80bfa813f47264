"""Streams, waits and workers behind nginx and HAProxy outlast silence, a reload of the proxy and a node's restarts.

The CLI stands for the Rust client. DTASK_LONG=1 uses the proxies' default timeouts.
"""

import asyncio
import faulthandler
import os
import signal
import subprocess
import threading
import time
from concurrent.futures import Future
from contextlib import ExitStack
from types import SimpleNamespace

import pytest
from proxies import proxy
from test_processes import start, wait_until

import dtask
from dtask.testing import Scheduler

LONG = bool(os.environ.get("DTASK_LONG"))
# The silence outlasts both the proxy's timeout and a client's patience.
QUIET = 63 if LONG else 13
SHORT_TIMEOUTS = {"nginx": "grpc_read_timeout 4s;", "haproxy": "timeout server 4s\n timeout client 4s"}
COMMAND = 'echo one; touch "$0.started"; until [ -e "$0" ]; do sleep 0.2; done; echo two'
OUTPUT = "one\ntwo\n"
EXPECTED = {
    "events": "succeeded",
    "events-async": "succeeded",
    "logs": OUTPUT,
    "logs-before-start": OUTPUT,
    "wait": "succeeded",
    "worker": None,
    "cli-logs": OUTPUT,
    "cli-logs-before-start": OUTPUT,
    "cli-run": OUTPUT,
}
proxies = pytest.mark.parametrize("name", SHORT_TIMEOUTS)


def in_background(function):
    """Unlike an executor's thread, this one does not keep a failed test from exiting."""
    future = Future()

    def run():
        try:
            future.set_result(function())
        except BaseException as error:
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return future


def begin_cases(stack, name, address, folder):
    """Starts all cases behind one proxy. They end once the file `finish` exists, and the queue `late` is resumed."""

    def cli(*arguments):
        line = [os.environ["DTASK_BIN"], "--server", address, *arguments]
        process = subprocess.Popen(line, cwd=folder, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
        stack.callback(process.wait)
        stack.callback(process.kill)

        def output():
            stdout, stderr = process.communicate()
            assert process.returncode == 0, stderr
            return stdout

        return output

    worker = stack.enter_context(
        start(SimpleNamespace(address=address), folder, "-m", "dtask", "work", "stopping_tasks:app")
    )
    client, early, late = worker.client, f"{name}-early", f"{name}-late"
    job = worker.submit("bystander", delivery="at_most_once")
    in_background(cli("work", "--allow-exec", "--slots", "4", "--name", name, "--queue", f"{name},late"))
    command = ["--", "sh", "-c", COMMAND, folder / "finish"]
    run = cli("run", "--id", early, "--queue", name, *command)
    cli("submit", "--id", late, "--queue", "late", *command)()
    wait_until(lambda: (folder / "finish.started").exists() and (folder / job.id).exists())
    events = client.events(queue="late")

    async def events_async():
        async with dtask.AsyncClient(address) as client:
            async for it in client.events(queue="late"):
                if it.status == "succeeded":
                    return it.status

    cases = {
        "events": lambda: next(it.status for it in events if it.status == "succeeded"),
        "events-async": lambda: asyncio.run(events_async()),
        "logs": lambda: "".join(client.logs(early, follow=True)),
        "logs-before-start": lambda: "".join(client.logs(late, follow=True)),
        "wait": lambda: client.wait(late).status,
        "worker": job.result,
        "cli-logs": cli("task", "logs", "-f", early),
        "cli-logs-before-start": cli("task", "logs", "-f", late),
        "cli-run": run,
    }
    return {case: in_background(function) for case, function in cases.items()}


@pytest.fixture(scope="module")
def outcomes(tmp_path_factory):
    if LONG:
        # The silence alone takes most of the time that a test is allowed.
        faulthandler.cancel_dump_traceback_later()
    with Scheduler() as node, dtask.Client(node.address) as client, ExitStack() as stack:
        client.queue("late").pause()
        folders, running, cases = {name: tmp_path_factory.mktemp(name) for name in SHORT_TIMEOUTS}, [], {}
        for name, folder in folders.items():
            running.append(stack.enter_context(proxy(name, folder, node.address, "" if LONG else SHORT_TIMEOUTS[name])))
            cases[name] = begin_cases(stack, name, running[-1].address, folder)
        time.sleep(QUIET)
        for it in running:
            it.reload()
        for number in (signal.SIGKILL, signal.SIGTERM):
            time.sleep(3)
            node.signal(number)
            node._process.wait()
            node.stop()
            node.start()
        for folder in folders.values():
            (folder / "finish").touch()
        client.queue("late").resume()
        yield cases


@proxies
@pytest.mark.parametrize("case", EXPECTED)
def test_outlasts_silence_reload_and_restarts(outcomes, name, case):
    assert outcomes[name][case].result(30) == EXPECTED[case]


@proxies
def test_waits_leave_room_for_other_calls(dtask_scheduler, tmp_path, name, monkeypatch):
    # A call that has to queue must not be rescued by a failover.
    monkeypatch.setattr("dtask.nodes.PATIENCE", 60.0)

    async def main(address):
        async with dtask.AsyncClient(address) as client:
            job = await client.submit(dtask.call("unhandled"))
            waits = asyncio.gather(*(client.wait(job.id) for _ in range(150)))
            await asyncio.sleep(0.5)
            await client.cancel(job.id)
            assert {it.status for it in await waits} == {"cancelled"}

    with proxy(name, tmp_path, dtask_scheduler.address) as it:
        asyncio.run(main(it.address))


def test_request_above_the_size_limit_of_nginx_is_invalid(dtask_scheduler, tmp_path):
    with proxy("nginx", tmp_path, dtask_scheduler.address, "client_max_body_size 1k;") as it:
        with dtask.Client(it.address) as client, pytest.raises(dtask.Invalid, match="PAYLOAD_TOO_LARGE.*413"):
            client.submit(dtask.call("store", text="x" * 200_000))
