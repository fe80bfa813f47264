"""Writes and reads stored results, which need not be JSON: a command's output, or a result that is marked inexact.

An inexact result is `dtask-inexact:`, one line that names the problem, a newline, and the nearest JSON if there is any.
The TypeScript SDK uses the same format, and so does `dtask work` for output that it could not keep.
"""

from __future__ import annotations

import decimal
import re
from contextlib import suppress
from typing import Any

from dtask.errors import ResultInexact
from dtask.values.forms import from_json, shown, to_json

_INEXACT = b"dtask-inexact:"
# A float as other languages write it, with no redundant zero.
_FLOAT = re.compile(rb"-?(0\.\d*[1-9]|[1-9](\.\d*[1-9])?e[+-]?[1-9]\d{0,2})")


def inexact(problem: str, value: object) -> bytes:
    """The stored form of a result that would not arrive unchanged."""
    marked = _INEXACT + " ".join(problem.splitlines()).encode(errors="backslashreplace") + b"\n"
    with suppress(Exception):
        return marked + to_json(value)
    return marked


def exact(data: bytes, task_id: str) -> bytes:
    """Returns a stored result, or raises ResultInexact if it is marked as inexact."""
    if data.startswith(_INEXACT):
        problem, _, nearest = data.removeprefix(_INEXACT).partition(b"\n")
        raise _error(task_id, problem.decode(errors="replace"), nearest)
    return data


def from_stored(data: bytes) -> Any:
    """JSON as its value, other UTF-8 as text, and anything else as bytes."""
    with suppress(ValueError):
        return from_json(data)
    with suppress(UnicodeDecodeError):
        return data.decode()
    return data


def from_result(data: bytes, task_id: str, task_type: str = "") -> Any:
    """JSON as its value, anything else as text. Raises ResultInexact if the value would not be what the task gave."""
    value = from_stored(exact(data, task_id))
    value = _decoded(data, task_id) if type(value) is bytes else value
    if type(value) in (int, float) and repr(value).encode() != data.strip():
        is_float = task_type != "exec" and _FLOAT.fullmatch(data)
        if not (is_float and decimal.Decimal(data.decode()) == decimal.Decimal(repr(value))):
            problem = f"{shown(data.decode(errors='replace').strip())} would be read as the number {value}"
            raise _error(task_id, f"{problem}; use client.result_text(id) or upstream.text", data)
    return value


def text_of(data: bytes, task_id: str) -> str:
    """The content of a JSON string, which is how a worker stores output that is not JSON; anything else as it is."""
    text = _decoded(exact(data, task_id), task_id)
    with suppress(ValueError):
        text = str(from_json(data)) if text.lstrip().startswith('"') else text
    return text


def _decoded(data: bytes, task_id: str) -> str:
    try:
        return data.decode()
    except UnicodeDecodeError:
        raise _error(task_id, "it is not UTF-8; have the task encode it, for example as base64", data) from None


def _error(task_id: str, problem: str, output: bytes) -> ResultInexact:
    error = ResultInexact("RESULT_INEXACT", f"task {task_id} succeeded, but its result is inexact: {problem}")
    error.output = output
    return error
