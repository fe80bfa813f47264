"""A function as a task: its arguments as a payload and back, and how a call of it ends."""

from __future__ import annotations

import copy
import inspect
import traceback
import typing
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import cached_property, lru_cache
from types import GenericAlias, UnionType
from typing import TYPE_CHECKING, Any, NamedTuple

from dtask import middleware, values
from dtask.blobs.references import PREFIX, Store
from dtask.context import Context
from dtask.durable.flow import Flow
from dtask.errors import Fail, ValueRefused, class_name
from dtask.option_values import arguments_by_name
from dtask.outcome import Outcome
from dtask.retry_rules import Action, Exceptions, RetryRules, causes, error_text, matches, members
from dtask.transport import finish
from dtask.values import forms, results
from dtask.values.codecs import undefined
from dtask.values.guard import Guard

if TYPE_CHECKING:
    from dtask.app import App


class Ending(NamedTuple):
    """How a handler ended, before anybody asks why it was stopped."""

    succeeded: bool
    output: bytes = b""
    error: str = ""
    retryable: bool = True
    again_after_ms: int | None = None
    traceback: str = ""
    retry_after_ms: int | None = None
    awaits: str = ""
    """The full name of the journal entry that a durable run waits for."""
    diverged: bool = False
    error_class: str = ""
    """The class of the exception that failed the attempt, with its module."""


class PayloadMismatch(Exception):
    """The payload does not fit this worker's function. It may fit a newer or older one, so the attempt is retried."""


class Signature:
    """Which payload a function takes, and what it returns."""

    is_durable = False
    is_at_most_once = False
    """The function is declared with `delivery="at_most_once"`."""

    def __init__(
        self,
        function: Callable[..., Any],
        chain: Sequence[middleware.Middleware[Context]] = (),
        exact: bool | None = None,
        *,
        app: App | None = None,
        retry_on: Exceptions | None = None,
        no_retry_on: Exceptions | None = None,
    ) -> None:
        self._app = app
        self._rules = RetryRules(retry_on, no_retry_on)
        self.function = function
        self.exact = exact
        self._saved_guard = lru_cache(maxsize=64)(lambda annotation: Guard(function, "saved", annotation, exact))
        self.is_async = inspect.iscoroutinefunction(function)
        self.middleware = chain
        """The execution middleware of the function's app, outermost first."""
        self._signature = middleware.signature_of(function)
        parameters = list(self._signature.parameters.values())
        self._rest = next((one.name for one in parameters if one.kind is one.VAR_POSITIONAL), None)
        """The name of the `*args` parameter. The payload has these arguments as a list under that name."""
        kinds = [inspect.Parameter.POSITIONAL_ONLY, *([inspect.Parameter.POSITIONAL_OR_KEYWORD] if self._rest else [])]
        self._leading = [one for one in parameters if one.kind in kinds]
        """The parameters that must be passed by position."""

    @cached_property
    def _annotations(self) -> dict[str, Any]:
        # Not before the first use: annotations may name classes that are defined further down.
        parameters = {one.__name__: one for one in getattr(self.function, "__type_params__", ())}
        try:
            return typing.get_type_hints(self.function, localns=parameters or None, include_extras=True)
        except NameError as error:
            raise TypeError(f"{self.function.__qualname__}: {undefined(error)}") from None

    @cached_property
    def _context(self) -> str | None:
        """The parameter that gets the Context."""
        return self._parameter_of(Context)

    @cached_property
    def _flow(self) -> str | None:
        """The parameter that gets the Flow."""
        if self._parameter_of(Flow):
            raise TypeError(f"{self.function.__qualname__} takes a dtask.Flow; register it with @app.durable")
        return None

    def _parameter_of(self, kind: type) -> str | None:
        return next((name for name in self._signature.parameters if _names(kind, self._annotations.get(name))), None)

    @cached_property
    def _outcome(self) -> str | None:
        """The parameter that gets the Outcome, if the function is a hook."""
        found = self._parameter_of(Outcome)
        if found and (others := self._public.parameters.keys() - {found}):
            raise TypeError(
                f"{self.function.__qualname__}: a hook takes only an Outcome and a Context; "
                f"remove the parameter {min(others)!r}"
            )
        return found

    @property
    def is_hook(self) -> bool:
        return self._outcome is not None

    def _guard(self, parameter: inspect.Parameter) -> Guard:
        annotation = self._annotations.get(parameter.name, Any)
        if parameter.kind is parameter.VAR_POSITIONAL:
            annotation = GenericAlias(list, (annotation,))
        return Guard(self.function, f"argument {parameter.name}", annotation, self.exact, default=parameter.default)

    @cached_property
    def _guards(self) -> dict[str, Guard]:
        parameters = () if self._outcome else self._public.parameters.values()
        return {one.name: self._guard(one) for one in parameters if one.kind is not one.VAR_KEYWORD}

    @cached_property
    def _more(self) -> Guard | None:
        """The guard of the arguments of a `**more`."""
        parameters = self._signature.parameters.values()
        return next((self._guard(one) for one in parameters if one.kind is one.VAR_KEYWORD), None)

    @cached_property
    def _required(self) -> frozenset[str]:
        parameters = self._signature.parameters
        without_default = (name for name in self._guards if parameters[name].default is inspect.Parameter.empty)
        return frozenset(without_default) - {self._rest}

    @cached_property
    def _public(self) -> inspect.Signature:
        """The signature that callers see, which has no Context and no Flow."""
        injected = self._context, self._flow
        parameters = [one for one in self._signature.parameters.values() if one.name not in injected]
        return self._signature.replace(parameters=parameters)

    @cached_property
    def _simple(self) -> list[str] | None:
        """The parameters that can be passed by position; None unless all parameters can also be passed by name."""
        if self._rest or self._leading or self._more:
            return None
        return [name for name, one in self._public.parameters.items() if one.kind is not one.KEYWORD_ONLY]

    @cached_property
    def _result(self) -> Guard:
        return Guard(self.function, "result", self._annotations.get("return", Any), self.exact)

    @cached_property
    def result(self) -> values.Reader:
        """Turns a result that came as JSON into what the function returned."""
        return self._result.read

    def prepare(self) -> None:
        """Raises TypeError now if some annotation cannot come out of JSON, or if middleware cannot wrap it."""
        _ = self._guards, self._more, self._required, self.result
        if self.is_async:
            middleware.require_async(self.middleware, f"the async task {self.function.__qualname__}")

    @cached_property
    def unchecked(self) -> Signature:
        """The same function without exact values."""
        return type(self)(self.function, exact=False)

    def payload(self, arguments: tuple[Any, ...], named: Mapping[str, Any]) -> bytes:
        """The payload of a call; TypeError if the function could not be called like that."""
        if self._outcome:
            outcome = self._public.bind(*arguments, **named).arguments.get(self._outcome)
            if not isinstance(outcome, Outcome):
                raise TypeError(f"{self.function.__qualname__} is a hook and takes a dtask.Outcome, not {outcome!r}")
            return outcome._encode()
        if self._simple is not None:
            given = dict(zip(self._simple, arguments))
            given.update(named)
            # The arguments are in the order of the parameters, as `bind` has them, so equal calls have equal payloads.
            if len(given) == len(arguments) + len(named) and self._required <= given.keys() <= self._guards.keys():
                return self.encode({name: given[name] for name in self._guards if name in given})
        bound = self._public.bind(*arguments, **named).arguments
        for one in self._public.parameters.values():
            if one.kind is one.VAR_KEYWORD:
                more = bound.pop(one.name, {})
                if shared := more.keys() & self._guards.keys():
                    raise TypeError(f"keyword argument {min(shared)!r} has the name of a positional parameter")
                bound.update(more)
            elif one.name == self._rest and one.name in bound:
                bound[one.name] = list(bound[one.name])
        return self.encode(bound)

    def encode(self, arguments: dict[str, Any]) -> bytes:
        """The payload of arguments by parameter name. It consumes the dict."""
        if not arguments:
            return b""
        guards, more = self._guards, self._more
        for name, value in arguments.items():
            if name in guards:
                arguments[name] = guards[name].prepare(value)
            elif more is not None:
                arguments[name] = more.prepare(value, f"argument {name}")
            else:
                arguments[name] = self._saved_guard(Any).prepare(value, f"argument {name}")
        try:
            return forms.encode(arguments)
        except values.WrongValue as error:
            raise ValueRefused(f"{self.function.__qualname__}: argument {error}") from None

    def split(self, arguments: Mapping[str, Any]) -> tuple[list[Any], dict[str, Any]]:
        """Arguments by parameter name, as positional and keyword arguments. Those of `*args` are a list."""
        named = arguments_by_name(getattr(self.function, "__name__", "the task"), arguments)
        positional = []
        for one in self._leading:
            if one.name in named:
                positional.append(named.pop(one.name))
            elif one.name not in (self._context, self._flow):
                if one.default is one.empty:
                    raise TypeError(f"missing a required argument: {one.name!r}")
                positional.append(one.default)
        if self._rest in named:
            if not isinstance(rest := named.pop(self._rest), (list, tuple)):
                raise TypeError(f"the arguments for *{self._rest} must be a list, not {type(rest).__name__}")
            positional += rest
        return positional, named

    def arguments(self, context: Context) -> dict[str, Any]:
        """The arguments of an attempt. Raises PayloadMismatch if its payload does not fit."""
        found = self.decode(context.body)
        if self._context is not None:
            found[self._context] = context
        if self._flow is not None:
            found[self._flow] = context._flow
        return found

    def decode(self, body: bytes) -> dict[str, Any]:
        """The arguments in a payload, by parameter name. Raises PayloadMismatch if it does not fit."""
        try:
            if self._guards or self._more:
                return self._read(values.from_json(body))
            if self._outcome:
                return {self._outcome: Outcome.of(values.from_json(body), self._app)}
            has_arguments = self._context is None and values.from_json(body)
        except (RecursionError, ValueError) as error:
            raise PayloadMismatch(f"invalid payload for {self.function.__qualname__}: {error}") from None
        if has_arguments:
            raise PayloadMismatch(f"invalid payload for {self.function.__qualname__}: the function takes no arguments")
        return {}

    def with_defaults(self, arguments: dict[str, Any]) -> dict[str, Any]:
        """Adds copies of the defaults. One without a JSON form is left out, because it could not be submitted again."""
        for name, it in self._public.parameters.items():
            if name not in arguments and it.default is not it.empty:
                with suppress(Exception):
                    values.to_json(it.default)
                    arguments[name] = copy.deepcopy(it.default)
        return arguments

    def _read(self, payload: Any) -> dict[str, Any]:
        payload = {} if payload is None else payload
        if type(payload) is not dict:
            raise ValueError("expected a JSON object")
        found = {}
        for name, value in payload.items():
            guard = self._guards.get(name, self._more)
            if guard is None:
                raise ValueError(f"unexpected argument {name!r}")
            try:
                found[name] = guard.read(value)
            except values.WrongValue as error:
                raise ValueError(f"{name}: {error}") from None
        if missing := self._required - found.keys():
            raise ValueError(f"missing required arguments: {', '.join(sorted(missing))}")
        return found

    def _invoke(self, context: Context) -> Any:
        if self._rest or self._leading:
            positional, named = self.split(self.arguments(context))
            return self.function(*positional, **named)
        return self.function(**self.arguments(context))

    def _output(self, value: Any) -> bytes:
        """The stored form of a result. The function has done its work by now, so a failure here must not repeat it."""
        try:
            return self._result.encode(value)
        except Exception as error:
            return results.inexact(str(error), value)

    async def _wrapped(self, context: Context) -> bytes:
        """Runs the function inside its middleware, and returns the stored form of the result."""
        returned = []

        async def handler() -> Any:
            returned.append(await self._invoke(context) if self.is_async else self._invoke(context))
            return returned[-1]

        value = await middleware.wrap(self.middleware, context, handler, blocking=not self.is_async)
        # The function's annotation need not describe a result that middleware has replaced.
        with suppress(values.WrongValue, RecursionError):
            if not any(value is one for one in returned) and forms.is_json(value):
                return forms.encode(value)
        return self._output(value)

    @property
    def _store(self) -> Store | None:
        return self._app._store if self._app else None

    def call(self, context: Context) -> Ending:
        """Runs a plain function."""
        context._saved_guard, context._rules = self._saved_guard, self._rules
        try:
            finish(context._load(store := self._store, blocking=True))
            if self.middleware:
                output = middleware.run_blocking(self._wrapped(context))
            else:
                output = self._output(self._invoke(context))
            return Ending(True, output if store is None else finish(context._blobs(blocking=True).save(output)))
        except Exception as error:
            return _failed(error, context)

    async def await_(self, context: Context) -> Ending:
        """Runs a coroutine function."""
        context._saved_guard, context._rules = self._saved_guard, self._rules
        try:
            await context._load(store := self._store, blocking=False)
            if store is not None and self._outcome and PREFIX in context.body:
                await context._prefetch(self.decode(context.body)[self._outcome]._references.values())
            output = await self._wrapped(context) if self.middleware else self._output(await self._invoke(context))
            return Ending(True, output if store is None else await context._blobs(blocking=False).save(output))
        except Exception as error:
            return _failed(error, context)


def _names(kind: type, annotation: Any) -> bool:
    """Whether the annotation is `kind`. Also true for `Context | None`, which Python 3.10 makes of `context: Context = None`."""
    origin, arguments = typing.get_origin(annotation), typing.get_args(annotation)
    if origin in (typing.Annotated, typing.Union, UnionType):
        return any(_names(kind, it) for it in arguments)
    return annotation is kind


def _failed(error: BaseException, context: Context) -> Ending:
    """A short text that is the same each time, so that failures can be counted by it; the traceback is in the log."""
    context._error = error
    if isinstance(error, PayloadMismatch):
        return Ending(False, error=str(error), error_class=class_name(error))
    action, deciding, delay_ms = context._rules.decide(error)
    if action is Action.AGAIN:
        return Ending(False, again_after_ms=delay_ms)
    if action is Action.RETRY:
        cause = next(causes(deciding), deciding)
        if error is deciding:
            error = context._error = cause
        deciding = context._rules.decide(cause).error
    text, trace = _described(error, deciding)
    if not matches(error, Fail):
        context.write(trace)
    ending = Ending(False, error=text, traceback=trace, error_class=class_name(deciding))
    return ending._replace(retryable=action is not Action.FAIL, retry_after_ms=delay_ms)


def _described(error: BaseException, deciding: BaseException) -> tuple[str, str]:
    """The text of `deciding`, which is `error` or one of its members, and the traceback of `error`."""
    try:
        frames = traceback.extract_tb(error.__traceback__)
        ours = 1 + max((place for place, frame in enumerate(frames) if frame.filename == __file__), default=-1)
        lines = traceback.format_exception(type(error), error, error.__traceback__)
        summary = traceback.format_exception_only(type(error), error)
        # The members of an exception group and chained exceptions appear only in the full traceback.
        if error.__cause__ is None and error.__context__ is None and lines[0].startswith("Traceback"):
            lines = [lines[0], *traceback.format_list(frames[ours:]), *summary]
        has_siblings = error is not deciding and len(members(error)) > 1
        more = f" (and other errors in its {type(error).__name__})" if has_siblings else ""
        return error_text(deciding) + more, "".join(lines)
    except BaseException:
        return f"{type(deciding).__name__}: <the exception cannot be printed>", ""
