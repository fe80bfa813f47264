"""What a handler prints or logs goes into the log of its attempt as well."""

from __future__ import annotations

import logging
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from dtask.context import current


class _Printed:
    """sys.stdout, which tells a handler's words from others."""

    def __init__(self, stream: Any) -> None:
        self._stream = stream

    def write(self, text: str) -> int:
        if context := current.get():
            context.write(text)
        return int(self._stream.write(text))

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)


class _Logged(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        if context := current.get():
            context.write(self.format(record) + "\n")
        # Python prints warnings to stderr while no handler is configured. Installing this one must not change that.
        fallback = logging.lastResort
        if fallback and record.levelno >= fallback.level and self._is_only_handler(record):
            fallback.handle(record)

    def _is_only_handler(self, record: logging.LogRecord) -> bool:
        logger: logging.Logger | None = logging.getLogger(record.name)
        while logger:
            if any(not isinstance(handler, _Logged) for handler in logger.handlers):
                return False
            logger = logger.parent
        # With several workers in one process, the first one prints.
        return logging.getLogger().handlers[:1] == [self]


def add_log_handler() -> logging.Handler:
    """Makes the root logger copy a handler's records into its attempt's log."""
    logged = _Logged()
    logged.setFormatter(logging.Formatter("%(levelname)s %(name)s: %(message)s"))
    logging.getLogger().addHandler(logged)
    return logged


@contextmanager
def captured() -> Iterator[None]:
    """As long as this lasts, `print` and `logging` in a handler are kept."""
    logged, stream = add_log_handler(), sys.stdout
    sys.stdout = _Printed(stream)
    try:
        yield
    finally:
        sys.stdout = stream
        logging.getLogger().removeHandler(logged)
