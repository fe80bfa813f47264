"""What can go wrong for a caller, and what a handler can say about itself."""

from __future__ import annotations

import re
from dataclasses import dataclass

from dtask.times import Duration, milliseconds

# The start of the last line of a traceback. A workflow's error first names its failed step.
_EXCEPTION = re.compile(r"(?:step \S+: )?(?:[\w<>]+\.)*(_*[A-Z]\w*[a-z]\w*)(?:: |\n|$)")
# Attempts and journal entries from before feature level 4 have the class of a TypeScript error in their text.
_CLASS_SUFFIX = re.compile(r" \(error class: (\S+)\)$")
_PLAIN_CLASSES = ("dtask.Fail", "Error", "Fail", "dtask::Failure", "panic")
_CLASS_BYTES_MAX = 255
STORE_ADVICE = "for large values, except in exec and http tasks, give clients and workers store= or DTASK_STORE"


class Fail(Exception):
    """Raised by a handler: this attempt has failed, and another one is pointless."""

    _recorded_class: str | None = None
    """If it stands for the error of a durable function's step: the class in the journal, which can be empty."""


class Again(Exception):
    """Raised by a handler: not now, but after so long. That costs no retry, and what it has saved is kept."""

    def __init__(self, after: Duration) -> None:
        super().__init__(after)
        self.after_ms = min(max(milliseconds(after), 0), 2**63)


class Retry(Exception):
    """Raised by a handler: the attempt has failed, and the next one starts after exactly `delay`. It uses a retry.

    Without a delay, the task's backoff applies. The attempt's error is that of the exception being handled, if any.
    """

    def __init__(self, delay: Duration | None = None) -> None:
        super().__init__(delay)
        self.delay_ms = None if delay is None else min(max(milliseconds(delay), 0), 2**63)

    def __str__(self) -> str:
        return "the handler asked for a retry"


class Cancelled(BaseException):
    """Raised in a regular function that must stop: by `Context.check`, and at last by the worker."""


class Suspended(BaseException):
    """Unwinds a durable function, and its middleware, while the run waits for `name`. It is not a failure."""

    def __init__(self, name: str) -> None:
        super().__init__(name)
        self.name = name


class TimedOut(Fail):
    """Raised by `flow.event` and `flow.first` after a timeout. If it is not caught, the run fails without a retry."""


class ValueRefused(TypeError, ValueError):
    """An argument or saved value would not arrive unchanged, so nothing was sent. The message names the field."""


class ResultRefused(Fail):
    """A handler has returned `value`, which cannot be stored. The attempt fails without a retry."""

    def __init__(self, message: str, value: object = None) -> None:
        super().__init__(message)
        self.value = value


@dataclass(frozen=True)
class FieldError:
    """One wrong field of a request."""

    field: str
    detail: str
    hint: str = ""


class DTaskError(Exception):
    """A call that was refused or not answered. `reason` is one word of a closed list, `remedy` what to do."""

    remedy = "Check the scheduler node's log."

    def __init__(
        self,
        reason: str,
        detail: str,
        fields: tuple[FieldError, ...] = (),
        retry_after: float | None = None,
    ) -> None:
        super().__init__(reason, detail, fields, retry_after)
        self.reason = reason
        self.detail = detail
        self.fields = fields
        self.retry_after = retry_after
        """Seconds after which another try makes sense; None when it does not, or nobody knows."""

    def __str__(self) -> str:
        hints = [f"{wrong.field}: {wrong.hint}" for wrong in self.fields if wrong.hint]
        return " ".join([f"{self.reason}: {self.detail}", *(f"({hint})" for hint in hints)])


class Invalid(DTaskError):
    """The request itself is wrong: it will never be taken like this."""

    remedy = "Correct the fields listed in `fields`."


class NotFound(DTaskError):
    """Nothing is known by that id."""

    remedy = "Check the id. `client.list()` lists the existing tasks."


class Conflict(DTaskError):
    """The task stands in a way that does not allow this."""

    remedy = "Check the task's status with `client.get(id)`, or use a different id."


class Busy(DTaskError):
    """A bound is reached."""

    remedy = "Try again after `retry_after` seconds."


class Unreachable(DTaskError):
    """No node answered, or none leads; nothing was done."""

    remedy = "Check the addresses in DTASK_SERVER and run `dtask cluster status`, then try again."


class OutcomeUnknown(DTaskError):
    """The answer was lost on the way: it may have been done, or not."""

    remedy = "The request may have been applied. Repeat it with the same id, or check with `client.get(id)`."


class Denied(DTaskError):
    """The cluster does not let this caller in, or not so far."""

    remedy = "Set DTASK_ACCESS, or pass access=, to an access file whose token permits this request."


class StoreError(DTaskError):
    """A large value could not be written to the store or read from it. An attempt that it ends is retried.

    `reason` is STORE_NOT_CONFIGURED, STORE_UNAVAILABLE, BLOB_MISSING or BLOB_DAMAGED.
    """

    remedy = "Check that all clients and workers have the same store, that it works, and that it still has the value."


class ResultInexact(DTaskError):
    """A task has succeeded, but reading its result would change the value. An attempt that it ends is not retried."""

    remedy = "Correct the task's result, or a handler's return annotation. `output` has what the task has stored."
    output = b""
    """The nearest JSON of the result, or a command's bytes. Empty if the task has stored neither."""


class OwnSuccessor(Conflict):
    """A handler has submitted its own id or unique key. A retry would only repeat its work."""


class _ResendDenied(OutcomeUnknown, Denied):
    """A response was lost, and the resend was denied. The first request may have been applied."""


def in_doubt(refused: DTaskError) -> DTaskError:
    """The error for a request that may have been applied, and whose last resend ended with `refused`."""
    if isinstance(refused, OutcomeUnknown):
        return refused
    kind = _ResendDenied if isinstance(refused, Denied) else OutcomeUnknown
    return kind("OUTCOME_UNKNOWN", f"a response was lost, and no resend succeeded: {refused}")


class TaskFailed(DTaskError):
    """The task that was waited for did not succeed."""

    remedy = "Read the traceback with `client.logs(id)`. Run the task again with `client.retry(id)`."
    error = ""
    """The error of the last attempt, or else the reason why the run ended."""
    error_class = ""
    """The class of that error with its module, such as "socket.gaierror"; empty if none was stored."""
    _is_recorded = False
    """It is the failure of a durable function's child, which a retry of the attempt would only replay."""

    @property
    def exception(self) -> str | None:
        """The class name without its module, such as "ValueError". None for a plain `dtask.Fail` or a timeout.

        Without an `error_class`, as in a task that failed before release 0.4.0, the name is guessed from `error`.
        """
        return exception_name(self.error, self.error_class)


def class_name(error: BaseException) -> str:
    """The class of an exception as the cluster stores it."""
    if isinstance(error, Fail) and error._recorded_class is not None:
        return error._recorded_class
    module = type(error).__module__
    # The children of a process pool import the main module under another name.
    module = "dtask" if f".{module}".endswith(".dtask.errors") else "__main__" if module == "__mp_main__" else module
    name = f"{module}.{type(error).__qualname__}".removeprefix("builtins.")
    return name.encode(errors="replace")[:_CLASS_BYTES_MAX].decode(errors="ignore")


def exception_name(error: str, error_class: str = "") -> str | None:
    if not error_class:
        found = _CLASS_SUFFIX.search(error) or _EXCEPTION.match(error)
        return found[1] if found else None
    without_type_arguments = re.sub(r"\b<.*", "", error_class)
    return None if error_class in _PLAIN_CLASSES else without_type_arguments.replace("::", ".").rpartition(".")[2]


class TaskCancelled(TaskFailed):
    """The task that was waited for was cancelled, or skipped."""

    remedy = "Submit the task again if it should still run."


def task_failure(id: str, status: str, error: str, error_class: str = "") -> TaskFailed:
    """The error for the result of a task that has ended with this status."""
    advice = f"; {STORE_ADVICE}" if "RESULT_TOO_LARGE: the result exceeds" in error else ""
    failure = (TaskFailed if status == "failed" else TaskCancelled)(status.upper(), f"{id}: {error or status}{advice}")
    failure.error, failure.error_class = error, error_class
    return failure


_BY_REASON: dict[str, type[DTaskError]] = {
    "FIELD_INVALID": Invalid,
    "CRON_INVALID": Invalid,
    "TIMEZONE_UNKNOWN": Invalid,
    "PAYLOAD_TOO_LARGE": Invalid,
    "BATCH_TOO_LARGE": Invalid,
    "IDEMPOTENCY_KEY_REUSED": Conflict,
    "STEP_CYCLE": Invalid,
    "UPSTREAM_UNKNOWN": NotFound,
    "NOT_FOUND": NotFound,
    "DELETED": NotFound,
    "ID_CONFLICT": Conflict,
    "TERMINAL": Conflict,
    "RUNNING": Conflict,
    "NOT_WAITING": Conflict,
    "BEGUN": Conflict,
    "REVISION_MISMATCH": Conflict,
    "HISTORY_GAP": Conflict,
    "RUN_INPUT_UNKNOWN": Conflict,
    "FEATURE_LEVEL_TOO_LOW": Conflict,
    "QUEUE_FULL": Busy,
    "NO_LEADER": Unreachable,
    "UNAVAILABLE": Unreachable,
    "HISTORY_UNAVAILABLE": Unreachable,
    "WRONG_PORT": Unreachable,
    "OUTCOME_UNKNOWN": OutcomeUnknown,
    "UNAUTHENTICATED": Denied,
    "FORBIDDEN": Denied,
}


def incomplete(what: str) -> DTaskError:
    """The error for a response that is marked `partial`."""
    return refusal("HISTORY_UNAVAILABLE", f"{what}, because the history database is unavailable or behind; try again later")


def own_successor(id: str) -> OwnSuccessor:
    """The error for a submit that would be dropped as a repeat of the running task."""
    remedy = "raise dtask.Again to continue later, or give the new task another key and id"
    return OwnSuccessor("ID_CONFLICT", f"task {id} has submitted its own unique key or id, so no task was created; {remedy}")


def refusal(
    reason: str, detail: str, fields: tuple[FieldError, ...] = (), retry_after: float | None = None
) -> DTaskError:
    """The error for a reason that a node has given."""
    is_value_too_large = any(it.field in ("payload", "value", "steps") and " bytes, but" in it.detail for it in fields)
    if is_value_too_large or reason in ("PAYLOAD_TOO_LARGE", "BATCH_TOO_LARGE"):
        detail += f"; {STORE_ADVICE}"
    return _BY_REASON.get(reason, DTaskError)(reason, detail, fields, retry_after)
