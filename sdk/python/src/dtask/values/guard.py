"""Enforces the rule for values: a value arrives equal and of the same type, or it is refused before it is sent.

The exception is a conversion to the annotated type that loses nothing, such as a tuple for a `list[int]`.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from contextlib import suppress
from functools import cached_property
from typing import Any

from dtask.errors import ValueRefused
from dtask.values.changes import Change, changes, is_lossless
from dtask.values.codecs import MARKS, Codecs, Scope
from dtask.values.forms import TOO_DEEP, WrongValue, encode, from_json, has_text_keys, plain
from dtask.values.scalars import Codec


class Guard:
    """Checks and reads the values of one argument of a function, of its result, or of its saved data."""

    def __init__(
        self, function: Callable[..., Any], name: str, annotation: Any, exact: bool | None, *, default: object = ...
    ) -> None:
        """`exact` is the app's `exact_values`."""
        self._function, self._name, self._exact = inspect.unwrap(function), name, exact
        self._field = annotation, Scope.of(self._function), default
        self._codecs = Codecs(exact=bool(exact))
        try:
            self._read, fits, self._kinds = self._codecs.field(*self._field)
        except TypeError as error:
            raise TypeError(self._message("", str(error), name)) from None
        self._fits = has_text_keys if exact is False else fits

    def __deepcopy__(self, _memo: object) -> Guard:
        """A copy of a call shares the reader of its result."""
        return self

    @cached_property
    def _lenient(self) -> Codec:
        return Codecs(lenient=True).field(*self._field)

    @cached_property
    def _marking(self) -> Codec:
        return Codecs(exact=bool(self._exact), marking=True).field(*self._field)

    def read(self, written: Any) -> Any:
        """Turns a JSON value into the annotated type, or raises WrongValue."""
        try:
            return self._read(written)
        except WrongValue:
            if self._exact:
                raise
        return self._lenient.read(written)

    def prepare(self, value: Any, name: str = "") -> Any:
        """Returns the value in a form for `forms.encode`, or raises ValueRefused. `name` replaces the guard's own."""
        try:
            if type(value) in self._kinds or self._fits(value):
                return value
        except Exception:
            # The trial meets the same problem, and names its place.
            pass
        return self._tried(value, name or self._name)

    def encode(self, value: Any) -> bytes:
        """Returns the JSON of a value, or raises ValueRefused."""
        try:
            return encode(self.prepare(value))
        except WrongValue as error:
            raise ValueRefused(self._message(error.path, error.problem, self._name)) from None

    def _tried(self, value: Any, name: str) -> Any:
        is_checked = self._exact is not False
        try:
            form = plain(value, zones=is_checked)
            change = self._first_loss(value, from_json(encode(form))) if is_checked else None
        except WrongValue as error:
            raise ValueRefused(self._message(error.path, error.problem, name)) from None
        except RecursionError:
            raise ValueRefused(self._message("", TOO_DEEP, name)) from None
        if change is not None:
            raise ValueRefused(self._message(change.path, change.problem, name))
        return form

    def _first_loss(self, value: Any, written: Any) -> Change | None:
        try:
            got = self._read(written)
        except RecursionError:
            raise
        except Exception as error:
            with suppress(Exception):
                if not any(changes(value, self.read(written), set())):
                    return None
            wrong = error if isinstance(error, WrongValue) else WrongValue(f"{type(error).__name__}: {error}")
            return Change(wrong.path, f"it does not fit its annotation: {wrong.problem}")
        annotated: set[str] | None = None
        for change in changes(value, got, set()):
            if change.pair is None or not is_lossless(*change.pair) or self._codecs.is_other_member(*change.pair):
                return change
            # One of JSON's own types also arrives where no annotation asks for it.
            if type(change.pair[1]) in (*MARKS, bool, type(None)):
                annotated = self._annotated_paths(value, written) if annotated is None else annotated
                if change.path not in annotated:
                    return change
        return None

    def _annotated_paths(self, value: Any, written: Any) -> set[str]:
        """The places at which an annotation converts a part of the value to one of JSON's own types."""
        with suppress(Exception):
            marked = changes(value, self._marking.read(written), set())
            return {it.path for it in marked if it.pair and type(it.pair[1]) in MARKS.values()}
        return set()

    def _message(self, path: str, problem: str, name: str) -> str:
        return f"{getattr(self._function, '__qualname__', self._function)}: {name}{path}: {problem}"
