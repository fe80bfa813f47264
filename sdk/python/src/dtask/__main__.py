"""`python -m dtask work module:app`: a worker from the command line."""

from __future__ import annotations

import argparse
import importlib
import logging
import os
import sys

from dtask.app import App
from dtask.worker import Worker
from dtask.worker.worker import run


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m dtask", description="Run Python functions as DTask tasks")
    work = parser.add_subparsers(required=True).add_parser("work", help="Start a worker that runs the tasks of an app")
    work.add_argument("app", help="The dtask.App to load, as MODULE:NAME, for example shop.tasks:app")
    work.add_argument("--server", help="Comma-separated gRPC addresses of scheduler nodes [env: DTASK_SERVER]")
    work.add_argument("--access", help="Access file for authenticating to a secured cluster [env: DTASK_ACCESS]")
    work.add_argument("--slots", type=int, help="Maximum concurrent attempts [env: DTASK_SLOTS] [default: 16]")
    work.add_argument(
        "--queue", action="append", help="Queue to take tasks from; repeatable [env: DTASK_QUEUE] [default: all queues]"
    )
    work.add_argument("--name", help="Worker name, recorded with each attempt [env: DTASK_NAME] [default: host name]")
    work.add_argument(
        "--lease",
        help="Time without a heartbeat from this worker after which the cluster treats its attempts as lost "
        "[env: DTASK_LEASE] [default: 90s]",
    )
    work.add_argument(
        "--drain-timeout",
        help="Time that running attempts have to finish after SIGTERM before they are stopped and requeued "
        "[env: DTASK_DRAIN_TIMEOUT] [default: 30s]",
    )
    work.add_argument("--log", default="info", help="Log level: debug, info, warning or error [default: info]")
    return parser.parse_args()


def find(path: str) -> App:
    """The app that MODULE:NAME names."""
    module, _, name = path.partition(":")
    sys.path.insert(0, os.getcwd())
    found = importlib.import_module(module)
    app = getattr(found, name or "app", None)
    if not isinstance(app, App):
        sys.exit(f"error: {path} is not a dtask.App; pass MODULE:NAME, for example shop.tasks:app")
    return app


def main() -> None:
    told = arguments()
    logging.basicConfig(level=told.log.upper(), format="%(asctime)s %(levelname)s %(name)s: %(message)s")
    worker = Worker(
        find(told.app),
        server=told.server,
        access=told.access,
        slots=told.slots,
        queues=told.queue,
        name=told.name,
        lease=told.lease,
        drain_timeout=told.drain_timeout,
    )
    sys.exit(run(worker))


if __name__ == "__main__":
    main()
