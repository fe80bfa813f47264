"""Writes and reads stored results, which need not be JSON: a command's output, or a result that is marked inexact.

An inexact result is `dtask-inexact:`, one line that names the problem, a newline, and the nearest JSON if there is any.
The TypeScript SDK uses the same format.
"""

from __future__ import annotations

import decimal
import re
from contextlib import suppress
from typing import Any

from dtask.errors import ResultInexact
from dtask.roles import role_of
from dtask.values.forms import from_json, shown, to_json

_INEXACT = b"dtask-inexact:"
# A worker keeps 64 KiB of a command's output. Text has also lost its final newline.
_CUT_SIZES = (65_535, 65_536)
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
    _refuse_if_cut(data, value, task_id, task_type)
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
    _refuse_if_cut(data, text, task_id, "")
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


def _refuse_if_cut(data: bytes, value: object, task_id: str, task_type: str) -> None:
    """Raises if a result can be a command's, and has the size to which a worker cuts that. A child's is whole."""
    if len(data) < min(_CUT_SIZES) or task_type not in ("exec", "") or role_of(task_id).role == "child":
        return
    if len(data) in _CUT_SIZES or (isinstance(value, str) and len(value.encode(errors="replace")) in _CUT_SIZES):
        problem = "it is probably only the last 64 KiB of a command's output"
        raise _error(task_id, f"{problem}; write large output to a file, or use `dtask work --handler`", data)
