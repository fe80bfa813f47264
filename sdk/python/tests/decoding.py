"""Reads JSON values by an annotation alone, without a task function."""

from typing import Any

from dtask.values import Reader
from dtask.values.codecs import Codecs, Scope


def reader(annotation: Any) -> Reader:
    """Raises TypeError if JSON cannot carry the type."""
    return Codecs().of(annotation, Scope()).read


def read(annotation: Any, value: Any) -> Any:
    return reader(annotation)(value)
