"""A function as a task: its arguments as a payload and back, and how a call of it ends."""

from __future__ import annotations

import inspect
import traceback
import typing
from collections.abc import Awaitable, Callable, Mapping
from functools import cached_property
from typing import Any, NamedTuple

from dtask import values
from dtask.context import Context
from dtask.errors import Again, Fail


class Ending(NamedTuple):
    """How a handler ended, before anybody asks why it was stopped."""

    succeeded: bool
    output: bytes = b""
    error: str = ""
    retryable: bool = True
    again_after_ms: int | None = None
    traceback: str = ""


class PayloadMismatch(Exception):
    """The payload does not fit this worker's function. It may fit a newer or older one, so the attempt is retried."""


class Signature:
    """Which payload a function takes, and what it returns."""

    def __init__(self, function: Callable[..., Any]) -> None:
        self.function = function
        self.is_async = inspect.iscoroutinefunction(function)
        self._signature = inspect.signature(function)
        for parameter in self._signature.parameters.values():
            if parameter.kind in (parameter.VAR_POSITIONAL, parameter.POSITIONAL_ONLY):
                raise TypeError(
                    f"{function.__qualname__}: parameter {parameter} cannot be passed by name; "
                    "task functions cannot have *args or positional-only parameters"
                )

    @cached_property
    def _hints(self) -> dict[str, Any]:
        # Not before the first use: annotations may name classes that are defined further down.
        return typing.get_type_hints(self.function)

    @cached_property
    def _context(self) -> str | None:
        """The parameter that gets the Context."""
        return next((name for name in self._signature.parameters if self._hints.get(name) is Context), None)

    @cached_property
    def _readers(self) -> dict[str, values.Reader]:
        named = [one for one in self._signature.parameters.values() if one.kind is not one.VAR_KEYWORD]
        return {one.name: values.reader(self._hints.get(one.name, Any)) for one in named if one.name != self._context}

    @cached_property
    def _more(self) -> values.Reader | None:
        """What reads the arguments of a `**more`."""
        more = [one for one in self._signature.parameters.values() if one.kind is one.VAR_KEYWORD]
        return values.reader(self._hints.get(more[0].name, Any)) if more else None

    @cached_property
    def _required(self) -> frozenset[str]:
        parameters = self._signature.parameters
        return frozenset(name for name in self._readers if parameters[name].default is inspect.Parameter.empty)

    @cached_property
    def _positional(self) -> list[str]:
        """The parameters that a caller can pass by position."""
        parameters = self._signature.parameters
        return [name for name in self._readers if parameters[name].kind is not inspect.Parameter.KEYWORD_ONLY]

    @cached_property
    def result(self) -> values.Reader:
        """Turns a result that came as JSON into what the function returned."""
        return values.reader(self._hints.get("return", Any))

    def prepare(self) -> None:
        """Raises TypeError now if some annotation cannot come out of JSON."""
        _ = self._readers, self._more, self._required, self.result

    def payload(self, arguments: tuple[Any, ...], named: Mapping[str, Any]) -> bytes:
        """The payload of a call; TypeError if the function could not be called like that."""
        given = dict(zip(self._positional, arguments))
        given.update(named)
        # Most calls need no `bind`. Arguments are always in the order of the parameters, so that equal calls have
        # equal payloads.
        if len(given) == len(arguments) + len(named) and self._required <= given.keys() <= self._readers.keys():
            return values.to_json({name: given[name] for name in self._readers if name in given}) if given else b""
        without_context = [one for one in self._signature.parameters.values() if one.name != self._context]
        bound = self._signature.replace(parameters=without_context).bind(*arguments, **named).arguments
        for one in without_context:
            if one.kind is one.VAR_KEYWORD:
                bound.update(bound.pop(one.name, {}))
        return values.to_json(bound) if bound else b""

    def arguments(self, context: Context) -> dict[str, Any]:
        """The arguments of an attempt. Raises PayloadMismatch if its payload does not fit."""
        found: dict[str, Any] = {}
        if self._readers or self._more:
            try:
                found = self._read(values.from_json(context.body))
            except ValueError as error:
                raise PayloadMismatch(f"invalid payload for {self.function.__qualname__}: {error}") from None
        elif self._context is None and context.body and context.payload:
            raise PayloadMismatch(f"invalid payload for {self.function.__qualname__}: the function takes no arguments")
        if self._context is not None:
            found[self._context] = context
        return found

    def _read(self, payload: Any) -> dict[str, Any]:
        payload = {} if payload is None else payload
        if type(payload) is not dict:
            raise ValueError("expected a JSON object")
        found = {}
        for name, value in payload.items():
            read = self._readers.get(name, self._more)
            if read is None:
                raise ValueError(f"unexpected argument {name!r}")
            try:
                found[name] = read(value)
            except values.WrongValue as error:
                raise ValueError(f"{name}: {error}") from None
        if missing := self._required - found.keys():
            raise ValueError(f"missing required arguments: {', '.join(sorted(missing))}")
        return found

    def call(self, context: Context) -> Ending:
        """Runs a plain function."""
        try:
            return Ending(True, values.to_json(self.function(**self.arguments(context))))
        except Exception as error:
            return _failed(error, context)

    async def await_(self, context: Context) -> Ending:
        """Runs a coroutine function."""
        try:
            value: Awaitable[Any] = self.function(**self.arguments(context))
            return Ending(True, values.to_json(await value))
        except Exception as error:
            return _failed(error, context)


def _failed(error: Exception, context: Context) -> Ending:
    """A short text that is the same each time, so that failures can be counted by it; the traceback is in the log."""
    if isinstance(error, Again):
        return Ending(False, again_after_ms=error.after_ms)
    if isinstance(error, PayloadMismatch):
        return Ending(False, error=str(error))
    frames = traceback.extract_tb(error.__traceback__)
    ours = 1 + max((place for place, frame in enumerate(frames) if frame.filename == __file__), default=-1)
    lines = traceback.format_exception(type(error), error, error.__traceback__)
    if ours <= len(frames) and not error.__cause__ and not error.__context__:
        lines = [lines[0], *traceback.format_list(frames[ours:]), *traceback.format_exception_only(type(error), error)]
    trace = "".join(lines)
    if isinstance(error, Fail):
        return Ending(False, error=str(error) or "failed permanently", retryable=False, traceback=trace)
    context.write(trace)
    return Ending(False, error="".join(traceback.format_exception_only(type(error), error)).strip(), traceback=trace)
