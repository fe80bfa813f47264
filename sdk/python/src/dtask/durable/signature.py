"""A durable function as a task: it gets a Flow, and a halt of that Flow decides how its attempt ends."""

from __future__ import annotations

from concurrent.futures import Executor
from functools import cached_property
from typing import Any

from dtask.context import Context
from dtask.durable.flow import Flow
from dtask.durable.flow_values import SET_REFUSED, FlowValues, has_set
from dtask.durable.replay import Commit, Replay, ReplayError, Yielded
from dtask.errors import Suspended, class_name
from dtask.outcome import Outcome
from dtask.task import Ending, PayloadMismatch, Signature
from dtask.v1 import worker_pb2 as w


class DurableSignature(Signature):
    is_durable = True

    @cached_property
    def _flow(self) -> str:
        name = self.function.__qualname__
        if self._parameter_of(Outcome):
            raise TypeError(f"{name}: a hook cannot be durable; use @app.task, and submit a durable task from the hook")
        if (found := self._parameter_of(Flow)) is None:
            raise TypeError(f"{name}: a durable function needs a parameter that is annotated dtask.Flow; add one")
        return found

    @cached_property
    def _values(self) -> FlowValues:
        return FlowValues(self.function, self.exact)

    def decode(self, body: bytes) -> dict[str, Any]:
        arguments = super().decode(body)
        for name, value in arguments.items():
            if has_set(value):
                raise PayloadMismatch(f"invalid payload for {self.function.__qualname__}: {name}: {SET_REFUSED}")
        return arguments

    def attach(self, context: Context, journal: w.RunJournal, commit: Commit, threads: Executor) -> None:
        """Gives the context of an attempt its Flow."""
        context._flow = Flow(context, Replay(context, journal, commit), self._values, threads, self._app)

    def _invoke(self, context: Context) -> Any:
        # The package `dtask.worker` imports this module.
        from dtask.worker.coroutine import Killable

        flow, invoke = context._flow, super()._invoke
        assert flow is not None
        return flow._calls.run(Killable(lambda: invoke(context)))

    async def await_(self, context: Context) -> Ending:
        flow = context._flow
        assert flow is not None
        try:
            ending = await super().await_(context)
        except BaseException:
            if not isinstance(flow._calls.halt, Suspended):
                raise
        if isinstance(halt := flow._calls.halt, Yielded):
            return Ending(False, again_after_ms=0)
        if isinstance(halt, Suspended):
            return Ending(False, awaits=halt.name)
        if isinstance(halt, ReplayError):
            return Ending(
                False, error=str(halt), retryable=halt.retryable, diverged=halt.diverged, error_class=class_name(halt)
            )
        return ending
