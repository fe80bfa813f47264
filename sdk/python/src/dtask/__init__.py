"""Functions as distributed tasks: submit, schedule and run them with DTask."""

from dtask import blobs as blobs
from dtask.app import App, TaskFunction
from dtask.client import AsyncClient, Client
from dtask.context import Context, Upstream
from dtask.declared import ScheduleChange, SyncFailed
from dtask.durable import _register_stored_names
from dtask.durable.children import Child
from dtask.durable.flow import Flow, idempotency_key
from dtask.durable.flow_values import Done
from dtask.errors import (
    Again,
    Busy,
    Cancelled,
    Conflict,
    Denied,
    DTaskError,
    Fail,
    FieldError,
    Invalid,
    NotFound,
    OutcomeUnknown,
    ResultInexact,
    ResultRefused,
    Retry,
    StoreError,
    Suspended,
    TaskCancelled,
    TaskFailed,
    TimedOut,
    Unreachable,
    ValueRefused,
)
from dtask.events import Event
from dtask.graph import Workflow, WorkflowStep, step, steps
from dtask.model import JournalChange, Progress, Run, Step, Task
from dtask.operations import BulkResult, WorkerInfo
from dtask.outcome import Outcome
from dtask.queues import AsyncQueue, Queue, QueueCounts
from dtask.spec import Call, call
from dtask.submitting import Submission
from dtask.worker import Worker
from dtask.worker.spawned import shared
from dtask.words import Submitted

_register_stored_names()

__all__ = [
    "Again", "App", "AsyncClient", "Busy", "Call", "Cancelled", "Client", "Conflict", "Context", "DTaskError", "Denied",
    "Fail", "FieldError", "Invalid", "NotFound", "OutcomeUnknown", "Run", "Step", "Submitted", "Task", "TaskCancelled",
    "TaskFailed", "TaskFunction", "Unreachable", "Upstream", "Worker", "call", "step", "steps",
    "ScheduleChange", "Submission", "SyncFailed", "Workflow", "WorkflowStep",
    "ResultInexact", "ResultRefused", "ValueRefused",
    "AsyncQueue", "BulkResult", "Event", "Outcome", "Progress", "Queue", "QueueCounts", "Retry", "WorkerInfo",
    "Child", "Done", "Flow", "JournalChange", "Suspended", "TimedOut", "idempotency_key",
    "StoreError", "shared",
]  # fmt: skip
