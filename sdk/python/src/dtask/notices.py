"""Warnings about an option or a rule that has no effect. They never make a program fail."""

from __future__ import annotations

import logging
import sys
import warnings

log = logging.getLogger("dtask")

# A program can generate task types without end. After this many warnings, it gets no more.
_WARNINGS_MAX = 1_000
_given: set[tuple[str, str]] = set()


class UsageWarning(UserWarning):
    """An option, rule or value is ignored, or has an effect that is probably unintended."""


def warn_once(kind: str, type: str, message: str) -> None:
    """Warns once for each kind and task type, at the nearest caller outside the SDK."""
    if (kind, type) in _given or len(_given) >= _WARNINGS_MAX:
        return
    _given.add((kind, type))
    message = f"task type {type!r}: {message}" if type else message
    frame, level = sys._getframe(), 1
    while frame.f_back and frame.f_globals.get("__name__", "").startswith("dtask."):
        frame, level = frame.f_back, level + 1
    try:
        warnings.warn(message, UsageWarning, stacklevel=level)
    except UsageWarning:
        # The filter "error" would fail a submit that was accepted, or a handler that has done its work.
        log.warning(message)
