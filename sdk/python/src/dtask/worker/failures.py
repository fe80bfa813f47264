"""Turns whatever escapes from a handler into the ending of its attempt."""

from __future__ import annotations

from dtask.context import Context
from dtask.errors import Cancelled, class_name
from dtask.task import Ending, Signature, _failed
from dtask.worker import forks


def call(signature: Signature, context: Context) -> Ending:
    """Runs a regular function. Raises only Cancelled, and does not return in a process that the function has forked."""
    try:
        ending = signature.call(context)
    except Cancelled as error:
        forks.exit_if_child(error)
        raise
    except BaseException as error:
        return ending_of(error, context)
    forks.exit_if_child(ending)
    return ending


def ending_of(error: BaseException, context: Context) -> Ending:
    """The ending for an error that `Signature` does not catch, such as SystemExit."""
    forks.exit_if_child(error)
    return _failed(error, context)


def interrupted(error: BaseException, trace: str = "") -> Ending:
    """The ending for an error that escapes from `call`."""
    text = f"{type(error).__name__}: {error}".removesuffix(": ")
    return Ending(False, error=text, traceback=trace, error_class=class_name(error))
