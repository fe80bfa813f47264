"""Answers Celery's control commands from the cluster's state. No worker receives them."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from dtask.celery import revokes
from dtask.celery.broker import INTERNAL_QUEUE, Broker
from dtask.celery.message import Message, valid_name
from dtask.model import Task
from dtask.operations import WorkerInfo
from dtask.v1 import types_pb2 as t

Answer = Callable[[WorkerInfo], object]


def run(broker: Broker, command: dict[str, Any]) -> list[dict[str, object]]:
    """Performs a command, and returns the reply of each worker if the command asks for replies."""
    if (perform := getattr(_Commands(broker), command["method"].lstrip("_"), None)) is None:
        known = ", ".join(name for name in vars(_Commands) if not name.startswith("_"))
        raise NotImplementedError(f"DTask lacks the control command {command['method']!r}; it has {known}")
    answer = perform(**command["arguments"])
    workers = _workers(broker) if command.get("reply_to") else []
    return [{it.name: answer(it)} for it in workers if it.name in (command["destination"] or [it.name])]


def _workers(broker: Broker) -> list[WorkerInfo]:
    return [it for it in broker.client.workers() if it.connected and revokes.RECORD in it.types]


class _Commands:
    """Each method is a command. It returns the function that makes a worker's reply."""

    def __init__(self, broker: Broker) -> None:
        self._broker, self._client = broker, broker.client

    def revoke(self, task_id: str | list[str], terminate: bool = False, signal: object = None, **_: Any) -> Answer:
        if terminate and str(signal).upper().removeprefix("SIG") not in ("NONE", "TERM", "KILL", "15", "9"):
            raise NotImplementedError(f"DTask cannot send the signal {signal} to a task; use SIGTERM or SIGKILL")
        ids = [task_id] if isinstance(task_id, str) else list(task_id)
        for id in ids:
            revokes.revoke(self._broker, id, terminate)
        return lambda _: {"ok": f"tasks {set(ids)} flagged as revoked"}

    def revoke_by_stamped_headers(self, headers: dict[str, Any], terminate: bool = False, **_: Any) -> Answer:
        if terminate:
            raise NotImplementedError("DTask cannot terminate tasks by their stamps; revoke them by id")
        revokes.revoke_stamps(self._client, headers)
        return lambda _: {"ok": f"headers {headers} flagged as revoked, but not terminated"}

    def ping(self, **_: Any) -> Answer:
        return lambda _: {"ok": "pong"}

    def stats(self, **_: Any) -> Answer:
        return lambda worker: {"pool": {"max-concurrency": worker.slots}, "broker": {"transport": "dtask"}}

    def registered(self, **_: Any) -> Answer:
        names = {valid_name(name): name for name in self._broker.app.tasks}
        return lambda worker: sorted(names.get(it, it) for it in worker.types if not it.startswith("celery."))

    def active_queues(self, **_: Any) -> Answer:
        names = {valid_name(name): name for name in self._broker.app.amqp.queues}
        return lambda worker: [{"name": names.get(it, it)} for it in worker.queues if it != INTERNAL_QUEUE]

    def reserved(self, **_: Any) -> Answer:
        """A worker holds only the tasks that it runs."""
        return lambda _: []

    def active(self, safe: bool = False, **_: Any) -> Answer:
        # Listing the attempts of all tasks would need a history database.
        latest = [revokes.attempts(self._client, task.id, None)[:1] for task in self._client.list(status="running")]
        found = [it for attempts in latest for it in attempts if it.status == t.EXECUTION_STATUS_RUNNING]

        def answer(worker: WorkerInfo) -> object:
            own = {it.task_id: it for it in found if it.worker_id == worker.name}
            return [
                info | {"time_start": own[task.id].started_at / 1e6, "acknowledged": True}
                for task, info in self._described(own, worker, safe)
            ]

        return answer

    def scheduled(self, safe: bool = False, **_: Any) -> Answer:
        """The cluster holds these tasks, so each is listed for the first worker that could run it."""
        unlisted = {it.id: it for it in self._client.list(status="waiting", recurring=False) if it.next_run_at}

        def answer(worker: WorkerInfo) -> object:
            own = [id for id, it in unlisted.items() if it.queue in worker.queues and it.type in worker.types]
            etas = {id: unlisted.pop(id).next_run_at for id in own}
            described = self._described(own, worker, safe)
            return [{"eta": f"{etas[it.id]:%Y-%m-%dT%H:%M:%S.%f+00:00}", "request": info} for it, info in described]

        return answer

    def _described(self, ids: Iterable[str], worker: WorkerInfo, safe: bool) -> list[tuple[Task, dict[str, Any]]]:
        described = []
        for task in map(self._client.get, ids):
            if not task.queue.endswith(INTERNAL_QUEUE) and task.type != revokes.NOTICE:
                message = revokes.message_of(self._client, task)
                described.append((task, self._info(message, worker, safe)))
        return described

    def _info(self, message: Message, worker: WorkerInfo, safe: bool) -> dict[str, Any]:
        headers = message.headers
        arguments = headers.get("argsrepr"), headers.get("kwargsrepr")
        if not safe:
            arguments = message.raw(self._broker.app).payload[:2]
        names = {"id": message.id, "name": headers.get("shadow") or headers["task"], "type": headers["task"]}
        place = {"hostname": worker.name, "delivery_info": message.properties["delivery_info"]}
        return names | place | {"args": arguments[0], "kwargs": arguments[1]}
