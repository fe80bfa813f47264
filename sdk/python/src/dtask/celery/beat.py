"""Turns `beat_schedule` into schedules. Each run of one sends its entry's task, as beat would."""

from __future__ import annotations

import copy
import logging
import time
import uuid
from collections.abc import Iterable
from datetime import timedelta
from itertools import groupby
from typing import Any

from celery import schedules
from celery.backends.base import DisabledBackend
from celery.beat import Scheduler
from celery.exceptions import ImproperlyConfigured

from dtask import declared
from dtask.app import App
from dtask.celery import sending
from dtask.celery.broker import INTERNAL_QUEUE, PRIORITY_MAX, Broker
from dtask.celery.message import digest, valid_name
from dtask.context import Context
from dtask.errors import Denied

log = logging.getLogger("dtask.celery")


def declare(broker: Broker, app: App) -> None:
    """Adds the schedules and their handler to `app`. Raises ImproperlyConfigured for one that DTask cannot express."""
    if not broker.replaces_beat:
        return
    # This scheduler is never started. It parses the entries, adds Celery's own, and sends them.
    scheduler = Scheduler(broker.app, lazy=True)
    scheduler.update_from_dict(broker.app.conf.beat_schedule)
    if not isinstance(broker.app.backend, DisabledBackend):
        scheduler.install_default_entries(scheduler.schedule)

    def fire(entry: str) -> str:
        return _send(scheduler, entry, Context.current())

    for name, entry in scheduler.schedule.items():
        try:
            when = timing(entry.schedule)
        except ValueError as error:
            advice = 'change it, or keep `celery beat` and set "beat": False in broker_transport_options'
            raise ImproperlyConfigured(f"beat_schedule[{name!r}]: {error}; {advice}") from None
        # With a type of its own, an entry reaches only the workers that have it.
        id = f"{app.name}.{valid_name(name, 70)}"
        task = app.task(f"celery.beat.{id}", queue=INTERNAL_QUEUE, priority=PRIORITY_MAX, retries=10)(fire)
        # Beat does not wait for a free worker, so fire times accumulate while there is none.
        app.declare_schedule(id, task.call(name), overlap="buffer_all", **when)


def sync(broker: Broker, app: App) -> None:
    """Applies the schedules, and waits for the cluster if necessary."""
    # The entries may be configured for only some of the workers. The others must not delete their schedules.
    prune = bool(broker.app.conf.beat_schedule) or not broker.replaces_beat
    words = app.client.words
    while True:
        try:
            changes = app.sync_schedules(prune=prune, allow_empty=True)
            kept = {it.id for it in words.block(declared._declared_by(words, app.name))} - {it.id for it in changes}
            break
        except sending.TRANSIENT_ERRORS as error:
            log.warning("waiting for the cluster: %s", error)
            time.sleep(1)
        except Denied as error:
            raise ImproperlyConfigured(
                f"{error}\nSet DTASK_ACCESS to an access file with a `submit` token, and pass the `worker` token "
                "with --access"
            ) from None
    for change in changes:
        log.log(logging.DEBUG if change.action == "keep" else logging.WARNING, "beat_schedule: %s", change)
    if kept:
        log.warning("beat_schedule is empty, but these schedules remain until you delete them: %s", sorted(kept))


def timing(schedule: Any) -> dict[str, Any]:
    """The options of `declare_schedule` for one of Celery's schedules. Raises ValueError if there are none."""
    if type(schedule) not in (schedules.schedule, schedules.crontab) or schedule.nowfun:
        raise ValueError(f"{schedule!r} is not a plain interval or crontab")
    if type(schedule) is schedules.schedule:
        if schedule.relative or schedule.run_every < timedelta(seconds=1):
            raise ValueError("the interval is relative or shorter than 1 second")
        return {"every": schedule.run_every}
    zone = getattr(schedule.tz, "key", None) or getattr(schedule.tz, "zone", None) or str(schedule.tz)
    if " " in zone or "<" in zone:
        raise ValueError("the setting timezone does not name a time zone")
    # Celery requires both the day of the month and the weekday, and cron either. `_send` then checks the weekday.
    weekdays = schedule.day_of_week if len(schedule.day_of_month) == 31 else range(7)
    fields = schedule.minute, schedule.hour, schedule.day_of_month, schedule.month_of_year, weekdays
    return {"cron": " ".join(map(_field, fields, (60, 24, 31, 12, 7))), "timezone": zone}


def _field(values: Iterable[int], size: int) -> str:
    ordered = sorted(values)
    spans = [[value for _, value in it] for _, it in groupby(enumerate(ordered), lambda pair: pair[1] - pair[0])]
    return "*" if len(ordered) == size else ",".join(f"{it[0]}-{it[-1]}" if it[1:] else str(it[0]) for it in spans)


def _send(scheduler: Any, name: str, context: Context) -> str:
    entry, due = copy.copy(scheduler.schedule[name]), context.scheduled_for
    when = entry.schedule
    if isinstance(when, schedules.crontab) and len(when.day_of_month) < 31:
        if due.astimezone(when.tz).isoweekday() % 7 not in when.day_of_week:
            return "not sent, because the entry excludes this weekday"
    key = context.task_id, context.run, due.isoformat()
    sending.origin.set(sending.Origin(key, is_repeat=context.attempt > 1))
    entry.options = {"task_id": str(uuid.uuid5(uuid.NAMESPACE_OID, digest(key))), **entry.options}
    if isinstance(seconds := entry.options.get("expires"), int | float):
        # Beat would have sent the task at its fire time.
        entry.options["expires"] = due + timedelta(seconds=seconds)
    return str(getattr(scheduler.apply_async(entry, advance=False), "id", ""))
