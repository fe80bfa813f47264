"""Imports uploaded files, and keeps a table of the imports that is right however an import ends."""

import os
import signal
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from mysite.worker import app

import dtask
from documents.models import Import


@dataclass
class Upload:
    path: Path
    pages: int = 1


@app.task(queue="imports", retries=1, retry_delay="10ms", retry_on=BlockingIOError)
def consume(upload: Upload) -> str:
    """The file's name selects one of the things that go wrong in a real parser."""
    context = dtask.Context.current()
    match upload.path.stem:
        case "locked" if context.attempt == 1:
            raise BlockingIOError("the search index is locked")
        case "corrupt":
            raise ValueError("not a PDF")
        case "endless":
            context.sleep(3_600)
        case "crashing":
            os.kill(os.getpid(), signal.SIGKILL)
    for page in range(1, upload.pages + 1):
        context.progress(100 * page / upload.pages, "reading", {"page": page})
    return f"{upload.pages} pages"


def start_import(upload: Upload, **options: Any) -> dtask.Submitted[str]:
    """Returns the unfinished import of the same file, if there is one."""
    return consume.options(unique=str(upload.path), **options).submit(upload)


@app.submit_middleware
def add_rows(submissions: Sequence[dtask.Submission], call_next: Callable[[], Any]) -> None:
    # With a unique key, only the job has the final id. The worker may already have created the row.
    for submission, job in zip(submissions, call_next(), strict=True):
        if submission.type == "consume":
            Import.objects.get_or_create(task_id=job.id, defaults={"file": submission.arguments["upload"].path.name})


@app.task(queue="hooks")
def record(outcome: dtask.Outcome) -> None:
    if outcome.type == "consume":
        detail = outcome.result or outcome.exception or outcome.reason
        row = {"file": outcome.arguments["upload"].path.name, "status": outcome.status, "detail": detail}
        Import.objects.update_or_create(task_id=outcome.task_id, defaults=row)
