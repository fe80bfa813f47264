"""What a handler prints or logs goes into the log of its attempt as well."""

from __future__ import annotations

import logging
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import Any

from dtask.context import current

_logged = ContextVar("dtask_logged", default=False)


class _Shared:
    """A standard stream, or its buffer. Every attempt uses it, so closing it has no effect."""

    def __init__(self, stream: Any) -> None:
        self._stream = stream

    def write(self, data: Any) -> int:
        # A closed or broken console must fail neither a handler nor the worker.
        with suppress(OSError, ValueError):
            self._stream.write(data)
        return len(data)

    def flush(self) -> None:
        with suppress(OSError, ValueError):
            self._stream.flush()

    def close(self) -> None:
        self.flush()

    def __enter__(self) -> _Shared:
        return self

    def __exit__(self, *_: object) -> None:
        self.flush()

    @property
    def buffer(self) -> _Shared:
        return _Shared(self._stream.buffer)

    def detach(self) -> _Shared:
        return self.buffer

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)


class _Printed(_Shared):
    """sys.stdout, which tells a handler's words from others."""

    def write(self, data: Any) -> int:
        # A replacement of sys.stdout may pass its text on to the stream that it has replaced.
        if (context := current.get()) is None or _logged.get() or not isinstance(data, str):
            return super().write(data)
        context.write(data)
        token = _logged.set(True)
        try:
            return super().write(data)
        finally:
            _logged.reset(token)


class Streams:
    """Keeps a handler that replaces sys.stdout or sys.stderr from affecting later attempts.

    A replacement is undone only once no handler runs, because any of them may still be using it.
    """

    def __init__(self) -> None:
        self._running = 0
        self._original: tuple[Any, Any] = sys.stdout, sys.stderr

    def enter(self) -> None:
        if not self._running:
            self._original = sys.stdout, sys.stderr
        elif not isinstance(sys.stdout, _Printed) and sys.stdout is not self._original[0]:
            sys.stdout = _Printed(sys.stdout or self._original[0])
        self._running += 1

    def leave(self) -> None:
        self._running -= 1
        if not self._running:
            for name, original in zip(("stdout", "stderr"), self._original):
                # Any other stream was a redirection by a program that embeds the worker, and may have ended since.
                if original is None or isinstance(original, _Shared):
                    setattr(sys, name, original)
        elif (sys.stdout, sys.stderr) != self._original:
            # A stream is closed, for example, after `with open(path, "w") as sys.stdout`.
            for name, original in zip(("stdout", "stderr"), self._original):
                if getattr(getattr(sys, name), "closed", False):
                    setattr(sys, name, original)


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
    logged, stdout, stderr = add_log_handler(), sys.stdout, sys.stderr
    sys.stdout, sys.stderr = stdout and _Printed(stdout), stderr and _Shared(stderr)
    try:
        yield
    finally:
        sys.stdout, sys.stderr = stdout, stderr
        logging.getLogger().removeHandler(logged)
