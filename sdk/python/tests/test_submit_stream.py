"""Submits that share a stream, and results that are pushed: against a real scheduler, and against nodes that fail."""

import asyncio
import os
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest
from test_nodes import Node, accepted, refused

import dtask
from dtask import nodes, pushed, submit_stream
from dtask.v1 import task_pb2 as w
from dtask.v1 import types_pb2

app = dtask.App()


@app.task()
def echo(value: str) -> str:
    return value


@app.task(retries=0)
def run_number(context: dtask.Context, seconds: float = 0) -> int:
    time.sleep(seconds)
    return context.run


@pytest.fixture(autouse=True)
def always_busy(monkeypatch):
    monkeypatch.setattr(nodes, "BUSY_TASKS", 1)
    monkeypatch.setattr(submit_stream, "IDLE", 60.0)


@pytest.fixture(scope="module")
def client(dtask_scheduler):
    with dtask_scheduler.working(app), dtask.Client(dtask_scheduler.address) as client:
        client.submit(echo.call("first"), id="taken")
        yield client


def test_threads_have_their_own_errors_and_results(client):
    def round_trip(number):
        try:
            return client.submit(echo.call(str(number)), id="taken" if number == 7 else None).result(60)
        except dtask.Conflict as error:
            return error.reason

    with ThreadPoolExecutor(32) as threads:
        assert [*threads.map(round_trip, range(200))] == ["ID_CONFLICT" if it == 7 else str(it) for it in range(200)]


def test_coroutines_have_their_own_cancellations_and_results(client, dtask_scheduler):
    async def main():
        async with dtask.AsyncClient(dtask_scheduler.address) as own:
            submits = [asyncio.ensure_future(own.submit(echo.call(str(it)), id=f"async-{it}")) for it in range(150)]
            await asyncio.sleep(0)
            submits.pop(120).cancel()
            jobs = await asyncio.gather(*submits)
            assert all(job._push for job in jobs)
            return [await job for job in jobs]

    assert asyncio.run(main()) == [str(it) for it in range(150) if it != 120]


def test_only_the_first_read_uses_a_push(client, dtask_scheduler, monkeypatch):
    monkeypatch.setattr(pushed, "PUSH_WAIT", 60.0)
    jobs = [client.submit(echo.call("one")), *client.submit_many([echo.call("many")])]
    for job, expected in zip(jobs, ["one", "many"], strict=True):
        client.wait(job.id, 60)
        delete = [os.environ["DTASK_BIN"], "task", "delete", job.id, "--server", dtask_scheduler.address]
        subprocess.run(delete, check=True, capture_output=True)
        assert job.result() == expected
        with pytest.raises(dtask.NotFound):
            job.result()


def test_result_is_that_of_the_latest_run_after_a_trigger_by_this_process(client):
    job = client.submit(run_number.call())
    client.wait(job.id, 60)
    client.trigger(job.id)
    assert job.result(60) == 2


def test_failures_large_results_late_results_and_timeouts_are_as_without_a_push(client):
    with pytest.raises(dtask.TaskFailed, match="non-negative"):
        client.submit(run_number.call(-1)).result(60)
    assert client.submit(echo.call("x" * 5_000)).result(60) == "x" * 5_000
    assert client.submit(run_number.call(0.6)).result(60) == 1
    with pytest.raises(TimeoutError):
        client.submit(dtask.call("nobody")).result(0.02)


BUSY_PROGRAM = """
import atexit, os, signal, sys, dtask
client = dtask.Client(sys.argv[1])
def say(text, client=client):
    jobs = client.submit_many([dtask.call("echo", value=text)] * 30)
    print(*{job.result(60) for job in jobs}, flush=True)
say("parent")
if os.fork() == 0:
    say("child", dtask.Client(sys.argv[1]))
    os._exit(0)
assert os.wait()[1] == 0
signal.signal(signal.SIGUSR1, lambda *_: say("handler"))
signal.raise_signal(signal.SIGUSR1)
atexit.register(say, "exit")
"""


def test_program_can_fork_and_exit_while_its_stream_is_open(client, dtask_scheduler):
    done = subprocess.run(
        [sys.executable, "-c", BUSY_PROGRAM, dtask_scheduler.address], capture_output=True, timeout=120
    )
    assert (done.returncode, done.stdout.split()) == (0, [b"parent", b"child", b"handler", b"exit"]), done.stderr


@pytest.mark.parametrize(
    ("fail", "marks"),
    [
        (refused(types_pb2.Error(reason="QUEUE_FULL"), grpc.StatusCode.RESOURCE_EXHAUSTED), [False, True]),
        (refused(types_pb2.Error(reason="OUTCOME_UNKNOWN"), grpc.StatusCode.UNKNOWN), [True, True]),
        (lambda _, context: context.abort(grpc.StatusCode.INTERNAL, "a proxy has failed"), [True, True]),
    ],
)
def test_exactly_the_submits_that_may_have_been_accepted_are_marked_as_resends(fail, marks):
    arrived = threading.Event()

    def stream(requests, context):
        assert not next(requests).tasks
        yield w.SubmitWithResultsResponse(batch=w.SubmitTasksResponse()).SerializeToString()
        next(requests)
        arrived.set()
        fail(next(requests), context)

    node = Node(
        accepted, SubmitWithResults=grpc.stream_stream_rpc_method_handler(stream, w.SubmitWithResultsRequest.FromString)
    )
    with dtask.Client(node.address) as client, ThreadPoolExecutor() as threads:
        first = threads.submit(client.submit, dtask.call("mail"), id="first")
        assert arrived.wait(60)
        assert (client.submit(dtask.call("mail"), id="second").id, first.result().id) == ("second", "first")
    node.stop()
    assert {it.task.id: it.retry for it in node.requests} == {"first": marks[0], "second": marks[1]}


@pytest.mark.parametrize("reason", ["NO_LEADER", "QUEUE_FULL"])
def test_outcome_stays_unknown_if_every_resend_is_refused(reason):
    def answer(request, context):
        error = types_pb2.Error(reason=reason if request.retry else "OUTCOME_UNKNOWN", retry_after=1)
        refused(error, grpc.StatusCode.UNAVAILABLE)(request, context)

    node = Node(answer)
    with dtask.Client(node.address, patience=2) as client, pytest.raises(dtask.OutcomeUnknown):
        client.submit(dtask.call("mail"))
    node.stop()


@pytest.mark.parametrize("middleware", [[], [lambda _, call_next: call_next()]])
def test_repeat_of_a_generated_id_counts_as_created(middleware):
    node = Node(lambda request, _: w.SubmitTaskResponse(id=request.task.id, created=False))
    with dtask.Client(node.address, middleware=middleware) as client:
        assert [client.submit(dtask.call("mail"), id=id).created for id in (None, "own")] == [True, False]
    node.stop()


def test_submits_are_unary_and_unmarked_if_the_stream_is_unimplemented():
    node = Node(accepted)

    async def submit():
        async with dtask.AsyncClient(node.address) as client:
            await asyncio.gather(*(client.submit(dtask.call("mail")) for _ in range(3)))

    for _ in range(30):
        asyncio.run(submit())
    node.stop()
    assert [it.retry for it in node.requests] == [False] * 90


SHORT_LIVED_CLIENTS = """
import asyncio, sys, threading, time, dtask
calls = [dtask.call("nobody")] * 30
async def main():
    async with dtask.AsyncClient(sys.argv[1]) as client:
        await client.submit_many(calls)
for _ in range(5):
    loop = asyncio.new_event_loop()
    loop.run_until_complete(main())
    print(len(asyncio.all_tasks(loop)))
    loop.close()
dtask.submit_stream.IDLE = 600
dtask.Client(sys.argv[1]).submit_many(calls)
while any(it.name == "dtask-submits" for it in threading.enumerate()):
    time.sleep(0.01)
"""


def test_stream_does_not_outlive_its_client(dtask_scheduler):
    done = subprocess.run(
        [sys.executable, "-c", SHORT_LIVED_CLIENTS, dtask_scheduler.address], capture_output=True, timeout=120
    )
    assert (done.returncode, done.stdout.split()) == (0, [b"0"] * 5), done.stderr
