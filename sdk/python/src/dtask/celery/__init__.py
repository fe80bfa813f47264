"""Runs an unchanged Celery application on DTask. docs/guides/from-celery.md describes it for users.

A Kombu transport turns each of Celery's messages into a task (`transport`, `sending`, `message`), and answers control
commands from the cluster's state (`control`, `revokes`). A DTask worker gives each attempt to Celery's own tracer
(`worker`, `attempt`, `limits`), so canvases, signals and result backends remain Celery's. `beat` declares the
schedules, `settings` lists what the worker refuses, and `command` is the command line.
"""

from kombu.transport import TRANSPORT_ALIASES

from dtask.celery.transport import Transport

# Kombu has no entry points. A program that imports this package needs no `broker_transport`.
TRANSPORT_ALIASES["dtask"] = "dtask.celery:Transport"

__all__ = ["Transport"]
