"""The command line: `python -m dtask COMMAND MODULE:NAME`, with the commands `work`, `schedules` and `check`.

`python -m dtask celery` takes the arguments of Celery's command line instead.
"""

from __future__ import annotations

import argparse
import importlib.util
import logging
import os
import sys

from dtask import check_command, declared_command, reload
from dtask.app import App
from dtask.worker import forks, init, worker


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m dtask", description="Run Python functions as DTask tasks")
    common = argparse.ArgumentParser(add_help=False)
    common.add_argument("app", help="The dtask.App to load, as MODULE:NAME, for example shop.tasks:app")
    common.add_argument("--server", help="Comma-separated gRPC addresses of scheduler nodes [env: DTASK_SERVER]")
    common.add_argument("--access", help="Access file for authenticating to a secured cluster [env: DTASK_ACCESS]")
    commands = parser.add_subparsers(required=True, metavar="COMMAND")
    work = commands.add_parser("work", parents=[common], help="Start a worker that runs the tasks of an app")
    work.set_defaults(run=start_worker)
    work.add_argument(
        "--slots", type=int, help="Maximum concurrent attempts [env: DTASK_SLOTS] [default: 16, or one per process]"
    )
    runner = work.add_mutually_exclusive_group()
    runner.add_argument(
        "--processes",
        nargs="?",
        const="auto",
        metavar="N",
        help="Run regular (non-async) functions in N permanent child processes. Without N, or with `auto`, "
        "start one per slot if --slots is set, and otherwise one per CPU [env: DTASK_PROCESSES] "
        "[default: up to 16, which start on demand]",
    )
    runner.add_argument(
        "--threads",
        action="store_const",
        const=0,
        dest="processes",
        help="Run regular functions in threads, which share memory but cannot be killed [env: DTASK_PROCESSES=0]",
    )
    work.add_argument(
        "--max-tasks-per-process",
        type=int,
        metavar="N",
        help="Replace a child process after N attempts [env: DTASK_MAX_TASKS_PER_PROCESS] [default: no limit]",
    )
    work.add_argument(
        "--max-memory-per-process",
        metavar="SIZE",
        help="Replace a child process whose resident memory exceeds SIZE after an attempt, for example 500MB "
        "[env: DTASK_MAX_MEMORY_PER_PROCESS] [default: no limit]",
    )
    work.add_argument(
        "--queue", action="append", help="Queue to take tasks from; repeatable [env: DTASK_QUEUE] [default: all queues]"
    )
    work.add_argument(
        "--label",
        action="extend",
        type=labels,
        metavar="NAME=VALUE",
        help="Worker label that tasks select with `require` or `prefer`; repeatable or comma-separated "
        "[env: DTASK_LABEL]",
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
        "[env: DTASK_DRAIN_TIMEOUT] [default: 30s, or 1s with --reload]",
    )
    work.add_argument("--log", default="info", help="Log level: debug, info, warning or error [default: info]")
    work.add_argument(
        "--reload", action="store_true", help="Restart the worker when a Python file changes; for development"
    )
    work.add_argument(
        "--reload-dir",
        action="append",
        type=directory,
        metavar="DIR",
        help="Directory to watch; repeatable, and implies --reload [default: the current directory]",
    )
    schedules = commands.add_parser("schedules", parents=[common], help=declared_command.HELP)
    declared_command.add_arguments(schedules)
    schedules.set_defaults(run=lambda options: declared_command.run(find(options.app), options))
    check = commands.add_parser("check", parents=[common], help=check_command.HELP, description=check_command.HELP)
    check.set_defaults(run=lambda options: check_command.run(find(options.app), options))
    commands.add_parser("celery", help="Run a Celery command, such as `-A proj worker`, on DTask")
    return parser.parse_args()


def labels(text: str) -> list[tuple[str, str]]:
    """Parses the value of --label."""
    parts = [label.strip().partition("=") for label in text.split(",")]
    if not all(name and equals for name, equals, _ in parts):
        raise argparse.ArgumentTypeError(f"invalid label {text!r}; use NAME=VALUE")
    return [(name, value) for name, _, value in parts]


def directory(path: str) -> str:
    """Checks the value of --reload-dir."""
    if not os.path.isdir(path):
        raise argparse.ArgumentTypeError(f"{path!r} is not a directory")
    return path


def find(path: str) -> App:
    """The app that MODULE:NAME names."""
    sys.path.insert(0, os.getcwd())
    try:
        return worker.find(path)
    except worker.AppNotFound as error:
        sys.exit(f"error: {error}")


def start_worker(options: argparse.Namespace) -> int:
    """Runs the `work` command and returns its exit status."""
    # Before the app is imported, because it may start threads.
    init.fork_if_pid_1(owns_children=False)
    logging.basicConfig(level=options.log.upper(), format="%(asctime)s %(levelname)s %(name)s: %(message)s")
    if options.reload or options.reload_dir:
        if not reload.attach():
            return reload.supervise(options.reload_dir or ["."])
        options.drain_timeout = options.drain_timeout or os.environ.get("DTASK_DRAIN_TIMEOUT") or "1s"
    forks.disable_grpc_fork_support()
    # Import the app first, so that an exception in it keeps its traceback.
    find(options.app)
    try:
        configured = worker.CommandWorker(
            options.app,
            server=options.server,
            access=options.access,
            slots=options.slots,
            queues=options.queue,
            name=options.name,
            labels=dict(options.label) if options.label else None,
            lease=options.lease,
            drain_timeout=options.drain_timeout,
            processes=options.processes,
            max_tasks_per_process=options.max_tasks_per_process,
            max_memory_per_process=options.max_memory_per_process,
        )
    except ValueError as error:
        sys.exit(f"error: {error}")
    return worker.run(configured, may_repeat=True)


def run_celery(words: list[str]) -> None:
    if importlib.util.find_spec("celery") is None:
        sys.exit('error: Celery is not installed; run `pip install "dtask[celery]"`')
    importlib.import_module("dtask.celery.command").main(words)


def main() -> None:
    if sys.argv[1:2] == ["celery"]:
        return run_celery(sys.argv[2:])
    told = arguments()
    sys.exit(told.run(told))


if __name__ == "__main__":
    main()
