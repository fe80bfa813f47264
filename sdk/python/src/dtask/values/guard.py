"""Enforces the rule for values: a value arrives equal and of the same type, or it is refused before it is sent.

The exception is a conversion that a working program may rely on, such as a UUID without an annotation that arrives
as a string. That is sent with one warning, unless the app has `exact_values`.
"""

from __future__ import annotations

import enum
import inspect
import warnings
from collections.abc import Callable
from contextlib import suppress
from functools import cache, cached_property
from typing import Any

from dtask.errors import ValueRefused, ValueWarning
from dtask.notices import log
from dtask.values.changes import Change, Harm, changes, field_names
from dtask.values.codecs import MARKS, Codecs, Scope
from dtask.values.forms import TOO_DEEP, WrongValue, encode, from_json, plain
from dtask.values.scalars import Codec


class Guard:
    """Checks and reads the values of one argument of a function, of its result, or of its saved data."""

    def __init__(
        self,
        function: Callable[..., Any],
        name: str,
        annotation: Any,
        exact: bool,
        *,
        default: object = ...,
        optional_reader: bool = False,
    ) -> None:
        """With `optional_reader`, a program works although nobody can read the value, as for an unread result."""
        self._function, self._name = inspect.unwrap(function), name
        self._exact, self._optional_reader = exact, optional_reader
        self._field = annotation, Scope.of(self._function), default
        self._has_warned = False
        self._codecs = Codecs(exact=exact)
        try:
            self._read, self._fits, self._kinds = self._codecs.field(*self._field)
        except TypeError as error:
            raise TypeError(self._message("", str(error), name)) from None

    def __deepcopy__(self, _memo: object) -> Guard:
        """A copy of a call shares the reader of its result."""
        return self

    @cached_property
    def _lenient(self) -> Codec:
        return Codecs(lenient=True).field(*self._field)

    @cached_property
    def _marking(self) -> Codec:
        return Codecs(marking=True).field(*self._field)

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
        try:
            form = plain(value, zones=self._exact)
            change = self._worst_change(value, from_json(encode(form)))
        except WrongValue as error:
            raise ValueRefused(self._message(error.path, error.problem, name)) from None
        except RecursionError:
            raise ValueRefused(self._message("", TOO_DEEP, name)) from None
        if change is None:
            return form
        message = self._message(change.path, change.problem, name)
        if self._exact or change.harm is not Harm.CONVERTED:
            raise ValueRefused(message, _is_unreadable=change.harm is Harm.UNREADABLE)
        if not self._has_warned:
            self._warn(f"{message}. With dtask.App(exact_values=True), no value changes")
        return form

    def _worst_change(self, value: Any, written: Any) -> Change | None:
        try:
            got = self._read(written)
        except RecursionError:
            raise
        except Exception as error:
            with suppress(Exception):
                if not any(changes(value, self.read(written), set())):
                    return None
            wrong = error if isinstance(error, WrongValue) else WrongValue(f"{type(error).__name__}: {error}")
            harm = Harm.CONVERTED if self._optional_reader else Harm.UNREADABLE
            return Change(wrong.path, f"it does not fit its annotation: {wrong.problem}", harm)
        if not (found := list(changes(value, got, set()))):
            return None
        # A timestamp or an id that a class generates differs between 2 reads.
        generated = cache(lambda: {it.path for it in changes(got, self._read(written), set())})
        first = None
        for change in self._without_subtypes(found, value, written):
            if change.harm is Harm.ALTERED:
                is_conversion = self._optional_reader or change.path in generated()
            else:
                is_conversion = change.harm is Harm.CONVERTED or self._is_similar_class(change)
            if not is_conversion:
                return change
            first = first or change._replace(harm=Harm.CONVERTED)
        return first

    def _is_similar_class(self, change: Change) -> bool:
        """A result may lose fields, which programs use to hide them. Any other value must keep all of its fields."""
        if change.pair is None:
            return False
        sent, got = change.pair
        if self._codecs.is_other_member(sent, got):
            return self._optional_reader and change.harm is Harm.NARROWED
        return self._optional_reader or set(field_names(sent)) <= set(field_names(got))

    def _without_subtypes(self, found: list[Change], value: Any, written: Any) -> list[Change]:
        """Leaves out enum members and safe HTML strings, such as Django's, that are annotated as `str` or `int`."""
        paths = {it.path for it in found if it.pair and self._is_subtype(*it.pair)}
        if paths:
            with suppress(Exception):
                marked = changes(value, self._marking.read(written), set())
                paths &= {it.path for it in marked if it.pair and type(it.pair[1]) in MARKS.values()}
                return [it for it in found if it.path not in paths]
        return found

    def _is_subtype(self, sent: Any, got: Any) -> bool:
        is_label = hasattr(sent, "__html__") or (isinstance(sent, enum.Enum) and not isinstance(sent, enum.Flag))
        is_same = is_label and type(got) in MARKS and sent == got and str(sent) == str(got)
        return is_same and not self._codecs.is_other_member(sent, got)

    def _warn(self, message: str) -> None:
        # The warning points to the function, because the fix is usually an annotation.
        code = getattr(self._function, "__code__", None)
        file, line = (code.co_filename, code.co_firstlineno) if code else ("<task>", 0)
        try:
            warnings.warn_explicit(message, ValueWarning, file, line, module=self._function.__module__)
        except ValueWarning:
            # A general filter, as from `-W error`, must not fail a handler that has done its work.
            if any(action == "error" and category is ValueWarning for action, _, category, *_ in warnings.filters):
                raise
            log.warning(message)
        self._has_warned = True
        # Further conversions under `Any` need not be found, so a program that relies on them stays fast.
        self._fits = self._lenient.fits

    def _message(self, path: str, problem: str, name: str) -> str:
        return f"{getattr(self._function, '__qualname__', self._function)}: {name}{path}: {problem}"
