"""The search filters of lists, counts and bulk actions."""

from __future__ import annotations

import json
from collections.abc import Mapping
from datetime import datetime
from typing import TypedDict

from dtask.option_values import named, nonempty
from dtask.times import microseconds
from dtask.v1 import task_pb2 as w


class Search(TypedDict, total=False):
    """Filters that the node checks task by task."""

    error: str
    """Text in the latest error, in any case."""
    error_group: str
    """The id that `dtask errors` shows for the error of the latest attempt."""
    exit_code: int
    worker: str
    """The worker of the latest attempt."""
    finished_after: datetime
    finished_before: datetime
    payload_fields: Mapping[str, str | int | bool | None]
    """Values in the payload by their paths, such as `{"order.id": 7}`."""


def add(request: w.ListTasksRequest, search: Search) -> None:
    """Sets the filters. None and empty values are errors, because leaving them out would select more tasks."""
    for name, value in search.items():
        if value is None:
            raise ValueError(f"the filter {name} is None; pass a value, or leave it out")
        if name in ("error", "error_group", "worker"):
            setattr(request, name, named(name, nonempty, value))
        elif name in ("finished_after", "finished_before"):
            setattr(request, name, named(name, microseconds, value))
        elif name == "exit_code":
            if type(value) is not int or not 0 <= value < 2**31:
                raise ValueError(f"exit_code must be an integer from 0 to 2147483647, not {value!r}")
            request.exit_code = value
        elif name == "payload_fields":
            request.payload_field.extend(_fields(value))
        else:
            raise TypeError(f"unexpected keyword argument {name!r}")


def _fields(fields: object) -> list[str]:
    if not isinstance(fields, Mapping) or not fields:
        raise ValueError('payload_fields must be a mapping with at least one field, such as {"order.id": 7}')
    for path, value in fields.items():
        if not isinstance(path, str) or "=" in path:
            raise ValueError(f"payload_fields: the path {path!r} must be a string without '='")
        # Languages write floats differently, and the node compares numbers as text.
        if not isinstance(value, str | int | None):
            raise TypeError(f"payload_fields: {path} must be a string, an integer, a bool or None, not {value!r}")
    return [path + "=" + (value if isinstance(value, str) else json.dumps(value)) for path, value in fields.items()]
