"""Finds the settings and flags that a worker would ignore. One that is not listed here counts as ignored."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from celery.app.defaults import DEFAULTS
from celery.backends.rpc import RPCBackend

from dtask.celery.broker import OPTIONS

if TYPE_CHECKING:
    from dtask.celery.worker import Worker

# Celery's own code applies the settings with other prefixes, such as `task_` and `result_`.
_CHECKED_PREFIXES = ("worker_", "beat_", "broker_")
_APPLIED = """
    worker_concurrency worker_direct worker_disable_rate_limits worker_deduplicate_successful_tasks worker_pool
    worker_hijack_root_logger worker_log_color worker_log_datefmt worker_log_format worker_task_log_datefmt
    worker_task_log_format worker_redirect_stdouts worker_redirect_stdouts_level worker_max_memory_per_child
    worker_max_tasks_per_child beat_schedule beat_scheduler broker_url broker_write_url broker_transport
    broker_transport_options broker_connection_timeout broker_pool_limit broker_pool_acquire_timeout broker_use_ssl
""".split()
# These tune mechanisms that DTask replaces: prefetching, redelivery, reconnection, timers, and local state files.
_NEEDLESS = """
    worker_prefetch_multiplier worker_disable_prefetch worker_enable_prefetch_count_reduction worker_eta_task_limit
    worker_lost_wait worker_proc_alive_timeout worker_pool_putlocks worker_pool_start_method worker_state_db
    worker_timer_precision worker_detect_quorum_queues worker_cancel_long_running_tasks_on_connection_loss
    beat_max_loop_interval beat_schedule_filename beat_sync_every broker_connection_retry broker_heartbeat
    broker_connection_retry_on_startup broker_connection_max_retries broker_channel_error_retry
    broker_heartbeat_checkrate broker_failover_strategy broker_native_delayed_delivery_queue_type
""".split()
_NEEDLESS_OPTIONS = """
    visibility_timeout confirm_publish fanout_prefix fanout_patterns polling_interval priority_steps sep socket_timeout
    socket_connect_timeout socket_keepalive socket_keepalive_options retry_on_timeout health_check_interval
    max_connections
""".split()
# Kombu applies these to a producer's connection.
_RETRY_OPTIONS = "max_retries interval_start interval_step interval_max retry_errors connect_retries_timeout".split()
_NO_EVENTS = "DTask has no Celery events; use its web UI and metrics"
_QUEUE_LIMITS = ("expires", "message_ttl", "max_length", "max_length_bytes")


def needless(worker: Worker) -> list[str]:
    options = worker.app.conf.broker_transport_options
    return [it for it in _changed(worker) if it in _NEEDLESS] + [it for it in options if it in _NEEDLESS_OPTIONS]


def ignored(worker: Worker) -> Iterator[tuple[str, str]]:
    """The name of each setting or flag that would have no effect, with the reason."""
    app, conf, flags = worker.app, worker.app.conf, worker.options
    for name in _changed(worker):
        if name in ("worker_send_task_events", "task_send_sent_event"):
            yield name, _NO_EVENTS
        elif name == "task_protocol":
            yield name, "DTask carries only protocol 2"
        elif name.startswith(_CHECKED_PREFIXES) and name not in _APPLIED + _NEEDLESS:
            # A separate beat process applies its own settings.
            if worker.broker.replaces_beat or not name.startswith("beat_"):
                yield name, "DTask's worker has no such feature"
    for name in conf.broker_transport_options.keys() - {*OPTIONS, *_NEEDLESS_OPTIONS, *_RETRY_OPTIONS}:
        yield name, f"DTask's broker_transport_options are {', '.join(sorted(OPTIONS))}"
    if flags.get("task_events") and not conf.worker_send_task_events:
        yield "--task-events", _NO_EVENTS
    if flags.get("autoscale"):
        yield "--autoscale", "the number of processes is fixed; use --concurrency"
    if flags.get("beat") and (
        flags.get("scheduler") not in (None, conf.beat_scheduler) or not worker.broker.replaces_beat
    ):
        yield "--beat", "a custom scheduler needs a separate `celery beat` process"
    if worker.pool not in ("prefork", "solo", "thread"):
        yield "worker_pool", f"the pool is {worker.pool}; use prefork, solo or threads"
    if isinstance(app.backend, RPCBackend):
        yield "result_backend", "rpc:// sends results through the broker; use another backend"
    if steps := [step for name in ("worker", "consumer") for step in app.steps[name]]:
        yield "steps", f"DTask's worker has no bootsteps, so it cannot run {steps}"
    for name, queue in app.amqp.queues.items():
        limits = [it for it in _QUEUE_LIMITS if getattr(queue, it, None) is not None]
        limits += [it for it in queue.queue_arguments or () if it not in ("x-max-priority", "x-queue-type")]
        if limits or (queue.exchange and queue.exchange.type not in ("direct", "topic")):
            yield "task_queues", f"queue {name!r} has {', '.join(limits) or f'a {queue.exchange.type} exchange'}"
    for name, task in app.tasks.items():
        if task.Strategy != "celery.worker.strategy:default":
            yield "Strategy", f"task {name} has its own strategy"
        limits = [task.time_limit, task.soft_time_limit, worker.time_limit, worker.soft_time_limit]
        if worker.pool == "thread" and any(limits):
            yield "task_time_limit", "a thread cannot be stopped; use the prefork pool"


def _changed(worker: Worker) -> list[str]:
    conf = worker.app.conf
    changed = [name for name, default in DEFAULTS.items() if (conf.get(name) or None) != (default or None)]
    return [it for it in changed if it != "broker_read_url" or conf.broker_read_url != conf.broker_write_url]
