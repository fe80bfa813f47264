"""A Kombu transport that only sends. Exchanges, bindings and the replies to control commands stay in the process."""

from __future__ import annotations

import sys
from functools import cached_property
from typing import Any

import kombu
from celery.exceptions import ImproperlyConfigured
from kombu.transport import memory, virtual

from dtask.celery import control, sending
from dtask.celery.broker import Broker
from dtask.celery.message import Message, valid_name

_MAILBOX = ".pidbox"
# Kombu resends a message with the same properties, so they keep its sender for each queue.
_SENDERS = "dtask_senders"


class Channel(memory.Channel):  # type: ignore[misc]
    body_encoding = None

    def basic_publish(self, message: dict[str, Any], exchange: str, routing_key: str, **more: Any) -> None:
        broker: Broker = self.connection.broker
        if "task" in message["headers"] and "id" in message["headers"]:
            message["properties"]["delivery_info"].update(exchange=exchange, routing_key=routing_key)
            for queue in self._queues_for(exchange, routing_key):
                self._send(message, valid_name(queue))
        elif exchange.startswith("reply.") and exchange.endswith(_MAILBOX):
            super().basic_publish(message, exchange, routing_key, **more)
        elif exchange.endswith(_MAILBOX):
            self._control(message)
        # Nobody can receive events, so they are dropped, as they are while no monitor runs.
        elif exchange != broker.app.conf.event_exchange:
            raise ImproperlyConfigured(
                f"cannot publish to {exchange or routing_key!r}: DTask carries only Celery tasks with task_protocol 2"
            )

    def _queues_for(self, exchange: str, routing_key: str) -> list[str]:
        if not exchange:
            return [routing_key]
        if self.typeof(exchange).type == "fanout":
            raise ImproperlyConfigured(f"exchange {exchange!r} is a broadcast; route the task to a regular queue")
        # With another broker, the workers would have declared these bindings.
        for queue in list(self.connection.broker.app.amqp.queues.values()):
            kombu.common.maybe_declare(queue, self)
        if not (queues := sorted(self._lookup(exchange, routing_key))):
            raise ImproperlyConfigured(
                f"no queue is bound to exchange {exchange!r} with routing key {routing_key!r}; add one to task_queues"
            )
        return queues

    def _send(self, raw: dict[str, Any], queue: str) -> None:
        senders, attempt = raw["properties"].setdefault(_SENDERS, {}), sending.origin.get()
        is_repeat = queue in senders or (attempt is not None and attempt.is_repeat)
        if queue not in senders:
            senders[queue] = sending.new_sender(raw["headers"]["id"], queue)
        properties = {name: value for name, value in raw["properties"].items() if name != _SENDERS}
        body = raw["body"].encode() if isinstance(raw["body"], str) else bytes(raw["body"])
        content = raw["content-type"], raw["content-encoding"]
        message = Message(dict(raw["headers"]), properties, body, *content, senders[queue])
        priorities = self.connection.priorities
        priority = priorities[max(0, min(int(properties.get("priority") or 0), len(priorities) - 1))]
        sending.Outgoing(self.connection.broker, message, queue, priority, is_repeat).send()

    def _control(self, raw: dict[str, Any]) -> None:
        command = kombu.serialization.loads(raw["body"], raw["content-type"], raw["content-encoding"], force=True)
        for reply in control.run(self.connection.broker, command):
            headers = {"ticket": command["ticket"], "clock": 0}
            serializer = self.connection.broker.app.conf.task_serializer
            kombu.Producer(self).publish(reply, **command["reply_to"], headers=headers, serializer=serializer)

    def basic_consume(self, queue: str, *arguments: Any, **named: Any) -> Any:
        if not queue.endswith(_MAILBOX) or ".reply." not in queue:
            raise ImproperlyConfigured(
                f"cannot consume from {queue!r}: with a dtask:// broker, start workers with `python -m dtask celery "
                "-A APP worker`. Events and the rpc:// result backend are not available"
            )
        return super().basic_consume(queue, *arguments, **named)

    def basic_get(self, queue: str, *arguments: Any, **named: Any) -> Any:
        raise ImproperlyConfigured(f"cannot read from {queue!r}: only DTask's workers receive messages")

    def queue_declare(self, queue: str | None = None, passive: bool = False, **more: Any) -> Any:
        """Monitors read a queue's length with a passive declaration."""
        if not (passive and queue):
            return super().queue_declare(queue, **more)
        client = self.connection.broker.client
        consumers = sum(valid_name(queue) in it.queues for it in client.workers() if it.connected)
        counts = client.queue(valid_name(queue)).counts(finished=False)
        return virtual.base.queue_declare_ok_t(queue, counts.ready, consumers)

    def _purge(self, queue: str) -> int:
        return int(self.connection.broker.client.queue(valid_name(queue)).purge().done)


class Transport(memory.Transport):  # type: ignore[misc]
    """Celery's `broker_transport` for a `broker_url` of the form `dtask://HOST:PORT`."""

    Channel = Channel
    driver_type = driver_name = "dtask"
    can_parse_url = True
    polling_interval = 0.05
    global_state = virtual.BrokerState()
    connection_errors = (*memory.Transport.connection_errors, *sending.TRANSIENT_ERRORS)

    def __init__(self, client: Any, **more: Any) -> None:
        super().__init__(client, **more)
        self.broker = Broker.of(client)
        # These commands would catch any other exception, and print a traceback or go on.
        if _is_command("worker") and "dtask.celery.worker" not in sys.modules:
            raise SystemExit("error: with a dtask:// broker, start workers with `python -m dtask celery -A APP worker`")
        if _is_command("beat") and self.broker.replaces_beat and self.broker.app.conf.beat_schedule:
            raise SystemExit(
                "error: DTask's workers turn beat_schedule into schedules, so `celery beat` would run each entry "
                'twice. Stop it, or set "beat": False in broker_transport_options'
            )

    @cached_property
    def priorities(self) -> list[int]:
        return self.broker.priorities()

    def establish_connection(self) -> Any:
        """Health checks expect this to fail during an outage. An outbox, however, must keep accepting tasks."""
        if not self.broker.outbox:
            words = self.broker.client.words
            words.block(words._nodes._find_node())
        return super().establish_connection()

    @classmethod
    def as_uri(cls, uri: str, include_password: bool = False, mask: str = "**") -> str:
        return uri


def _is_command(name: str) -> bool:
    """Whether this process is `celery NAME`."""
    return f"celery.apps.{name}" in sys.modules and name in sys.argv
