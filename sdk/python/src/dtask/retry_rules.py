"""Decides what follows a handler's exception. An exception group is decided by its members."""

from __future__ import annotations

import asyncio
import enum
import os
import sys
import traceback
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from dtask.errors import Again, Cancelled, Fail, OwnSuccessor, ResultInexact, Retry, StoreError, TaskFailed

Exceptions = type[BaseException] | Sequence[type[BaseException]]
# A chain of causes can have a cycle.
_CAUSES_MAX = 20


class Action(enum.IntEnum):
    """Among the members of a group, the highest one applies."""

    AGAIN = enum.auto()
    BACK_OFF = enum.auto()
    RETRY = enum.auto()
    FAIL = enum.auto()


class Decision(NamedTuple):
    action: Action
    error: BaseException
    """The exception itself, or the deciding member of a group."""
    delay_ms: int | None = None


class RetryRules:
    """A task's `retry_on` and `no_retry_on`."""

    def __init__(self, retry_on: Exceptions | None = None, no_retry_on: Exceptions | None = None) -> None:
        self._retry_on = _classes("retry_on", BaseException if retry_on is None else retry_on)
        self._no_retry_on = _classes("no_retry_on", no_retry_on or ())

    def decide(self, error: Any, *, in_retried_group: bool = False) -> Decision:
        if matches(error, Again):
            return Decision(Action.AGAIN, error, error.after_ms)
        if matches(error, Retry):
            return Decision(Action.RETRY, error, error.delay_ms)
        # The task's rules are about the handler's own errors, and a store may recover.
        if matches(error, StoreError):
            return Decision(Action.BACK_OFF, error)
        is_recorded = isinstance(error, TaskFailed) and error._is_recorded
        if is_recorded or _is_named(error, Fail, OwnSuccessor, ResultInexact, *self._no_retry_on):
            return Decision(Action.FAIL, error)
        if found := members(error):
            in_retried_group |= _is_named(error, *self._retry_on)
            decisions = (self.decide(it, in_retried_group=in_retried_group) for it in found)
            return max(decisions, key=lambda it: (it.action, it.delay_ms or 0))
        is_retried = (in_retried_group or matches(error, *self._retry_on)) and not matches(error, *self._no_retry_on)
        return Decision(Action.BACK_OFF if is_retried else Action.FAIL, error)


def error_text(error: BaseException) -> str:
    """The text that is stored for the deciding exception."""
    if matches(error, Fail):
        return str(error) or "failed permanently"
    return "".join(traceback.format_exception_only(error)).strip()


def members(error: Any) -> list[BaseException]:
    """The direct members of a group, without cancelled siblings. Empty for any other exception."""
    # By name, because Python 3.10 gets this class from the package `exceptiongroup`.
    if not any(it.__name__ == "BaseExceptionGroup" for it in type(error).__mro__):
        return []
    return [it for it in error.exceptions if not isinstance(it, (asyncio.CancelledError, Cancelled))]


def causes(error: BaseException) -> Iterator[BaseException]:
    """The exceptions that a traceback shows before this one, nearest first."""
    for _ in range(_CAUSES_MAX):
        cause = error.__cause__ if error.__suppress_context__ else error.__context__
        if cause is None:
            return
        yield (error := cause)


def matches(error: BaseException, *classes: type) -> bool:
    """Like `isinstance`, but also true if a class exists twice, because its module was imported or loaded twice."""
    twins = ((it, base) for it in classes for base in type(error).__mro__ if it.__qualname__ == base.__qualname__)
    return isinstance(error, classes) or any(_source(it) == _source(base) for it, base in twins)


def _is_named(error: BaseException, *classes: type) -> bool:
    return matches(error, *(it for it in classes if it not in (Exception, BaseException)))


def _source(kind: type) -> object:
    """A value that the copies of a class share."""
    if f".{kind.__module__}".endswith(".dtask.errors"):
        return "dtask"
    module = sys.modules.get(kind.__module__)
    # A factory makes distinct classes that have the same name.
    if "<locals>" in kind.__qualname__ or (module and not hasattr(module, kind.__qualname__.partition(".")[0])):
        return kind
    return os.path.realpath(file) if (file := getattr(module, "__file__", None)) else kind.__module__


def _classes(option: str, given: Exceptions) -> tuple[type[BaseException], ...]:
    classes = tuple(given) if isinstance(given, (list, tuple, set, frozenset)) else (given,)
    if not all(isinstance(it, type) and issubclass(it, BaseException) for it in classes):
        raise TypeError(f"option {option}: expected an exception class or a tuple of them, not {given!r}")
    return classes
