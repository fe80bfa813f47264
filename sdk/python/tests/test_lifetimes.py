"""Clients and workers outlive event loops, frozen clocks, and nodes that answer badly."""

import asyncio
import gc
import os
import socket
import time
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest
import time_machine
from freezegun import freeze_time
from test_nodes import Node, accepted, faces, refused
from test_processes import wait_until

import dtask
from dtask.testing import Scheduler
from dtask.v1 import task_pb2, types_pb2

CALL = dtask.call("unhandled")
UNKNOWN_TOKEN = refused(types_pb2.Error(reason="UNAUTHENTICATED"), grpc.StatusCode.UNAUTHENTICATED)
CLOCKS = {
    "past": lambda: freeze_time("2024-01-15"),
    "future": lambda: freeze_time("2099-01-15"),
    "grpc-ignored": lambda: freeze_time("2099-01-15", ignore=["grpc"]),
    "time-machine": lambda: time_machine.travel(1e9, tick=False),
}


@pytest.fixture
def node():
    node = Node(accepted)
    yield node
    node.stop()


@pytest.fixture
def silent():
    with socket.create_server(("127.0.0.1", 0)) as listening:
        yield f"127.0.0.1:{listening.getsockname()[1]}"


@pytest.fixture
def lagging():
    """A node that knows no access token."""
    node = Node(UNKNOWN_TOKEN)
    session = grpc.stream_stream_rpc_method_handler(lambda frames, context: UNKNOWN_TOKEN(next(frames), context))
    service = grpc.method_handlers_generic_handler("dtask.v1.WorkerService", {"Session": session})
    node._server.add_generic_rpc_handlers([service])
    yield node.address
    node.stop()


def test_worker_outlasts_an_outage_in_which_one_node_rejects_its_token(lagging, caplog):
    app, started, finish = dtask.App(), asyncio.Event(), asyncio.Event()

    @app.task(delivery="at_most_once")
    async def payout():
        started.set()
        await finish.wait()

    async def main(scheduler):
        worker = dtask.Worker(app, server=[scheduler.address, lagging])
        serving = asyncio.create_task(worker.serve())
        async with dtask.AsyncClient(scheduler.address) as client:
            job = await client.submit(payout.call())
            await started.wait()
            scheduler.stop()
            await asyncio.to_thread(wait_until, lambda: serving.done() or "rejected this worker" in caplog.text)
            assert not serving.done()
            await asyncio.to_thread(scheduler.start)
            finish.set()
            await client.result(job, 30)
        worker.drain()
        await serving
        with pytest.raises(dtask.Denied):
            await dtask.Worker(app, server=lagging).serve()

    with Scheduler() as scheduler:
        asyncio.run(main(scheduler))


@faces
def test_client_is_denied_only_if_no_node_knows_its_token(submit, lagging, node):
    assert submit(f"{lagging},{node.address}")
    with pytest.raises(dtask.Denied) as caught:
        submit(lagging)
    assert not isinstance(caught.value, dtask.OutcomeUnknown)


@faces
@pytest.mark.parametrize("reason", ["UNAUTHENTICATED", "FORBIDDEN"])
def test_denied_resend_has_an_unknown_outcome(submit, node, reason):
    def answer(request, context):
        if not request.retry:
            context.abort(grpc.StatusCode.UNAVAILABLE, "Socket closed")
        refused(types_pb2.Error(reason=reason), grpc.StatusCode.PERMISSION_DENIED)(request, context)

    node.answer = answer
    with pytest.raises(dtask.OutcomeUnknown, match=f"^OUTCOME_UNKNOWN.*{reason}") as caught:
        submit(node.address)
    assert isinstance(caught.value, dtask.Denied)


@faces
def test_undecodable_status_details_keep_the_cause(submit, node):
    def answer(_, context):
        context.set_trailing_metadata([("grpc-status-details-bin", b"\xff\xff")])
        context.abort(grpc.StatusCode.RESOURCE_EXHAUSTED, "the gateway's quota")

    node.answer = answer
    with pytest.raises(dtask.DTaskError, match="the gateway's quota"):
        submit(node.address)
    assert len(node.requests) == 1


@faces
def test_host_with_a_silent_first_address_is_reached(submit, node, silent):
    assert submit([f"ipv4:{silent},{node.address}"])


def test_interrupted_wait_asks_only_for_the_remaining_time():
    timeouts = []

    def wait(request, context):
        timeouts.append(request.timeout)
        if len(timeouts) == 1:
            context.abort(grpc.StatusCode.UNAVAILABLE, "Socket closed")
        return task_pb2.WaitTaskResponse(done=True, task=types_pb2.Task(status=2)).SerializeToString()

    node = Node(accepted, WaitTask=grpc.unary_unary_rpc_method_handler(wait, task_pb2.WaitTaskRequest.FromString))
    with dtask.Client(node.address) as client:
        client.wait("id")
    node.stop()
    assert timeouts[1] < timeouts[0]


def test_resumed_log_stays_on_its_attempt():
    def logs(request, context):
        if not request.offset:
            yield task_pb2.LogChunk(execution_id=7, data=b"first ").SerializeToString()
            context.abort(grpc.StatusCode.UNAVAILABLE, "Socket closed")
        log = b"first attempt" if request.execution_id == 7 else b"a later attempt"
        yield task_pb2.LogChunk(offset=request.offset, data=log[request.offset :], end=True).SerializeToString()

    node = Node(accepted, StreamLogs=grpc.unary_stream_rpc_method_handler(logs, task_pb2.StreamLogsRequest.FromString))
    with dtask.Client(node.address) as client:
        assert "".join(client.logs("id", follow=True)) == "first attempt"
    node.stop()


def test_task_of_a_resent_batch_is_still_a_resend_while_it_waits_for_its_key():
    def batch(request, context):
        if not request.retry:
            context.abort(grpc.StatusCode.UNAVAILABLE, "Socket closed")
        error = {"reason": "QUEUE_FULL", "errors": [{"field": "unique"}]}
        return task_pb2.SubmitTasksResponse(results=[{"error": error}]).SerializeToString()

    handler = grpc.unary_unary_rpc_method_handler(batch, task_pb2.SubmitTasksRequest.FromString)
    node = Node(accepted, SubmitTasks=handler)
    with dtask.Client(node.address) as client:
        client.submit_many([CALL])
    node.stop()
    assert [it.retry for it in node.requests] == [True]


@faces
def test_proxy_that_refuses_a_resend_does_not_decide_its_outcome(submit, node):
    def answer(request, context):
        if len(node.requests) == 1:
            context.abort(grpc.StatusCode.INTERNAL, "Received RST_STREAM with error code 2")
        if len(node.requests) == 2:
            context.abort(grpc.StatusCode.UNIMPLEMENTED, "Received http2 header with status: 404")
        return accepted(request, context)

    node.answer = answer
    assert submit(node.address) and node.requests[-1].retry


def test_oversized_request_is_invalid_for_every_call(dtask_client):
    text = "x" * 17_000_000
    for request in (
        lambda: dtask_client.submit(dtask.Call("store", text.encode())),
        lambda: dtask_client.trigger("id", text),
        lambda: list(dtask_client.logs(text)),
    ):
        with pytest.raises(dtask.Invalid, match="PAYLOAD_TOO_LARGE"):
            request()


def test_async_client_follows_the_event_loop(dtask_scheduler, caplog):
    client = dtask.AsyncClient(dtask_scheduler.address)

    async def submit():
        # So many submits open a stream.
        return await asyncio.gather(*(client.submit(CALL) for _ in range(25)))

    jobs = asyncio.run(submit()) + asyncio.run(submit())
    assert not caplog.text
    with ThreadPoolExecutor(2) as threads:
        jobs += sum(threads.map(asyncio.run, [submit(), submit()]), [])
    assert len({it.id for it in jobs}) == 100
    asyncio.run(client.close())


def test_dropped_clients_and_closed_loops_keep_no_sockets(dtask_scheduler):
    kept, before = dtask.AsyncClient(dtask_scheduler.address), len(os.listdir("/dev/fd"))
    for _ in range(20):
        dtask.Client(dtask_scheduler.address).workers()
        asyncio.run(dtask.AsyncClient(dtask_scheduler.address).workers())
        asyncio.run(kept.workers())
    gc.collect()
    wait_until(lambda: len(os.listdir("/dev/fd")) < before + 15)


@pytest.mark.parametrize("moment", ["before-serve", "during-on-load"])
def test_early_drain_ends_serve(dtask_scheduler, moment):
    app = dtask.App()
    app.task("work")(lambda: None)
    worker = dtask.Worker(app, server=dtask_scheduler.address)

    @app.on_load
    async def connect():
        if moment == "during-on-load":
            worker.drain()

    if moment == "before-serve":
        worker.drain()
    asyncio.run(asyncio.wait_for(worker.serve(), 20))


@faces
@pytest.mark.parametrize("clock", CLOCKS)
def test_client_fails_over_and_gives_up_under_a_frozen_clock(submit, clock, dtask_scheduler, silent):
    with CLOCKS[clock]():
        assert submit(f"{silent},{dtask_scheduler.address}")
        with pytest.raises(dtask.OutcomeUnknown):
            submit(silent, patience=0.1)


def test_worker_keeps_time_under_a_frozen_clock(dtask_scheduler, dtask_client):
    app = dtask.App()

    @app.task(queue="frozen")
    async def year():
        await asyncio.sleep(0.01)
        return time.gmtime().tm_year

    with CLOCKS["past"](), dtask_scheduler.working(app):
        assert dtask_client.submit(year.call()).result(30) == 2024
