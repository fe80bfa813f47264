"""Calls find a node that answers, are repeated without harm, and say what is wrong: with nodes that play their part."""

import asyncio
import socket
import time
from collections.abc import Callable, Iterator
from concurrent import futures
from typing import Any

import dtask
import grpc
import pytest
from dtask.v1 import refusal_pb2, task_pb2, types_pb2

# Some tenths of a second on an idle machine; a call that waited for a dead node would take its patience of 10 s.
A_MOMENT = 3.0

Answer = Callable[[Any, grpc.ServicerContext], Any]


class Node:
    """A gRPC server with one answer for SubmitTask."""

    def __init__(self, answer: Answer, **other_methods: Any) -> None:
        self.requests: list[task_pb2.SubmitTaskRequest] = []
        self.answer = answer
        self._server = grpc.server(futures.ThreadPoolExecutor(4))
        submit = grpc.unary_unary_rpc_method_handler(
            self._submit, task_pb2.SubmitTaskRequest.FromString, task_pb2.SubmitTaskResponse.SerializeToString
        )
        handler = grpc.method_handlers_generic_handler("dtask.v1.TaskService", {"SubmitTask": submit, **other_methods})
        self._server.add_generic_rpc_handlers((handler,))
        self.address = f"127.0.0.1:{self._server.add_insecure_port('127.0.0.1:0')}"
        # Otherwise a `Scheduler.working` of the same module would get its requests.
        dtask.interception.test_servers.add(self.address)
        self._server.start()

    def _submit(self, request: Any, context: grpc.ServicerContext) -> Any:
        self.requests.append(request)
        return self.answer(request, context)

    def stop(self) -> None:
        self._server.stop(0)


def accepted(request: Any, _: Any) -> Any:
    return task_pb2.SubmitTaskResponse(id=request.task.id or request.request_id, created=True, status=2)


def refused(error: types_pb2.Error, code: grpc.StatusCode) -> Answer:
    def answer(_: Any, context: grpc.ServicerContext) -> None:
        detail = refusal_pb2.Detail(type_url="type.googleapis.com/dtask.v1.Error", value=error.SerializeToString())
        status = refusal_pb2.Refusal(code=code.value[0], message=error.detail, details=[detail])
        context.set_trailing_metadata((("grpc-status-details-bin", status.SerializeToString()),))
        context.abort(code, error.detail)

    return answer


@pytest.fixture
def node() -> Iterator[Node]:
    node = Node(accepted)
    yield node
    node.stop()


@pytest.fixture
def silent() -> Iterator[str]:
    """What a frozen node looks like: the system takes the connection, and nobody reads."""
    with socket.create_server(("127.0.0.1", 0)) as listening:
        yield f"127.0.0.1:{listening.getsockname()[1]}"


def blocking(servers: str, **options: Any) -> str:
    with dtask.Client(servers, **options) as client:
        return client.submit(dtask.call("mail", to="x")).id


def awaited(servers: str, **options: Any) -> str:
    async def submit() -> str:
        async with dtask.AsyncClient(servers, **options) as client:
            return (await client.submit(dtask.call("mail", to="x"))).id

    return asyncio.run(submit())


faces = pytest.mark.parametrize("submit", [blocking, awaited])


@faces
def test_dead_node_costs_a_moment(submit: Callable[..., str], node: Node) -> None:
    begun = time.monotonic()
    assert submit(f"127.0.0.1:1,{node.address}")
    assert time.monotonic() - begun < A_MOMENT


@faces
def test_frozen_node_costs_a_fraction_of_a_second(submit: Callable[..., str], node: Node, silent: str) -> None:
    begun = time.monotonic()
    assert submit(f"{silent},{node.address}")
    assert time.monotonic() - begun < A_MOMENT
    assert node.requests[0].retry, "the first one may have had it"


@faces
def test_thoughtful_node_is_waited_for(submit: Callable[..., str], node: Node) -> None:
    def slowly(request: Any, context: Any) -> Any:
        time.sleep(1.5)
        return accepted(request, context)

    node.answer = slowly
    assert submit(node.address)
    assert len(node.requests) == 1


@faces
def test_lost_answer_is_asked_for_again_under_the_same_id(submit: Callable[..., str], node: Node) -> None:
    def lost(request: Any, context: grpc.ServicerContext) -> Any:
        node.answer = accepted
        context.abort(grpc.StatusCode.UNAVAILABLE, "Socket closed")

    node.answer = lost
    submit(node.address)
    first, second = node.requests
    assert first.task.id == second.task.id != "" and not first.retry and second.retry


@faces
def test_refusal_says_what_is_wrong_and_what_to_do(submit: Callable[..., str], node: Node) -> None:
    wrong = types_pb2.FieldError(field="queue", detail="too long", hint="at most 128 characters")
    error = types_pb2.Error(reason="FIELD_INVALID", detail="queue: too long", errors=[wrong])
    node.answer = refused(error, grpc.StatusCode.INVALID_ARGUMENT)
    with pytest.raises(dtask.Invalid) as caught:
        submit(node.address)
    assert caught.value.fields == (dtask.FieldError("queue", "too long", "at most 128 characters"),)
    assert "at most 128 characters" in str(caught.value) and caught.value.remedy


@faces
def test_full_queue_says_when_to_come_again(submit: Callable[..., str], node: Node) -> None:
    error = types_pb2.Error(reason="QUEUE_FULL", detail="10,000,000 tasks", retry_after=1_500)
    node.answer = refused(error, grpc.StatusCode.RESOURCE_EXHAUSTED)
    with pytest.raises(dtask.Busy) as caught:
        submit(node.address)
    assert caught.value.retry_after == 1.5 and len(node.requests) == 1


@faces
def test_missing_leader_is_waited_for(submit: Callable[..., str], node: Node) -> None:
    leaderless = refused(types_pb2.Error(reason="NO_LEADER", retry_after=60_000), grpc.StatusCode.UNAVAILABLE)

    def at_last(request: Any, context: Any) -> Any:
        return accepted(request, context) if len(node.requests) == 4 else leaderless(request, context)

    node.answer = at_last
    assert submit(node.address)


@faces
def test_nobody_there_is_unreachable(submit: Callable[..., str]) -> None:
    begun = time.monotonic()
    with pytest.raises(dtask.Unreachable) as caught:
        submit("127.0.0.1:1", patience=0.5)
    assert "127.0.0.1:1" in str(caught.value)
    assert time.monotonic() - begun < A_MOMENT
