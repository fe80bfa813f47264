"""`python -m dtask schedules MODULE:NAME`: applies an app's declared schedules."""

from __future__ import annotations

import argparse
import sys

from dtask.app import App
from dtask.client import Client
from dtask.declared import SyncFailed
from dtask.errors import DTaskError

HELP = "Create, update and delete schedules so that the cluster matches the app's declarations"


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--dry-run", action="store_true", help="Print the changes without making them")
    parser.add_argument("--no-prune", action="store_true", help="Keep schedules that the app no longer declares")
    parser.add_argument("--adopt", action="store_true", help="Take over existing schedules that have a declared id")
    parser.add_argument("--allow-empty", action="store_true", help="Prune even if the app declares no schedules")


def run(app: App, arguments: argparse.Namespace) -> int:
    """Prints one line for each schedule, and returns the exit status."""
    app.load()
    try:
        overridden = arguments.server or arguments.access
        changes = app.sync_schedules(
            dry_run=arguments.dry_run,
            prune=not arguments.no_prune,
            adopt=arguments.adopt,
            allow_empty=arguments.allow_empty,
            client=Client(arguments.server, access=arguments.access, store=app._store) if overridden else None,
        )
    except SyncFailed as error:
        print(*error.changes, sep="\n")
        print("error: some schedules could not be applied, so nothing was pruned", file=sys.stderr)
        return 1
    except (DTaskError, ValueError, OSError) as error:
        print(f"error: {error}", file=sys.stderr)
        return 1
    print("\n".join(map(str, changes)) or "the app declares no schedules")
    if arguments.dry_run:
        print("dry run: nothing was changed")
    return 0
