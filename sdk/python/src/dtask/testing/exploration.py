"""`explore`: runs a durable function on a real scheduler, once for each point at which something can go wrong."""

from __future__ import annotations

import copy
import logging
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from datetime import datetime, timezone
from typing import Any, Generic, TypeVar

from dtask import interception, values
from dtask.app import App, TaskFunction
from dtask.client import Client
from dtask.clock import monotonic
from dtask.errors import TaskFailed
from dtask.model import ENDED, Status, Task
from dtask.spec import Call
from dtask.testing import hash_seeds as seeds
from dtask.testing.faults import ExploreError, Fault, Kind, Probe, Trial, too_many
from dtask.testing.scheduler import Scheduler
from dtask.times import Duration, seconds
from dtask.v1 import worker_pb2 as w

R = TypeVar("R")

# The spans by which the clock advances, in seconds. They grow, so that it does not pass many years after a short run.
# A run that outlasts them all, which is more than 20 years, is taken to wait forever.
_SPANS = (1, 60, 3_600, 86_400, *(days * 86_400 for days in (7, 30, 365, 3_650, 3_650)))
# These options would join a scenario to an earlier one, wait for another task, or call a real webhook.
_DROPPED_OPTIONS = ("unique", "unique_for", "after_task", "notify")


@dataclass(frozen=True)
class Scenario(Generic[R]):
    """One run of the function."""

    fault: Kind
    at: str
    """The full name of the journal entry at which the fault was injected."""
    status: Status
    """"waiting" if the run would never finish, or has diverged."""
    value: R | None
    error: str
    """Why the run failed, or what it waits for."""
    divergence: str
    """How a replay differed from the journal; empty if none did."""
    repeated_steps: tuple[str, ...]
    """The steps whose bodies ran more than once. A step of a durable child starts with the child's id."""
    compensations: tuple[str, ...]
    """The names of the compensations that ran, in order."""
    problems: tuple[str, ...] = ()

    @property
    def name(self) -> str:
        return str(Fault(self.fault, self.at))

    def __str__(self) -> str:
        lists = {"ran again": self.repeated_steps, "compensations": self.compensations}
        details = [f"{title}: {', '.join(names)}" for title, names in lists.items() if names]
        return "; ".join([f"{self.name}: {_outcome(self)}", *details])


@dataclass(frozen=True)
class Exploration(Generic[R]):
    """The report of `explore`. Print it to see one line for each scenario."""

    scenarios: tuple[Scenario[R], ...]
    warnings: tuple[str, ...] = ()
    """The reason if the hash seed could not be varied. `check` ignores it."""

    @property
    def baseline(self) -> Scenario[R]:
        """The run without a fault."""
        return self.scenarios[0]

    @property
    def problems(self) -> list[str]:
        """Divergences, outcomes that differ after a crash, failed compensations, and failed assertions of `after`."""
        return [f"{it.name}: {problem}" for it in self.scenarios for problem in it.problems]

    def check(self, status: Status = "succeeded") -> None:
        """Raises AssertionError if there are problems, or if the run without a fault has another status."""
        problems = self.problems
        if self.baseline.status != status and not self.baseline.divergence:
            problems.insert(0, f"no fault: expected the status {status}, but the run {_outcome(self.baseline)}")
        if problems:
            raise AssertionError("\n".join(problems))

    def __str__(self) -> str:
        return "\n".join([*map(str, self.scenarios), *(f"warning: {it}" for it in self.warnings)])


def explore(
    function: TaskFunction[..., Any, R],
    arguments: Mapping[str, Any] | None = None,
    *,
    events: Mapping[str, Any] | Iterable[tuple[str, Any]] = (),
    apps: Iterable[App] = (),
    before: Callable[[], object] | None = None,
    after: Callable[[Scenario[R]], object] | None = None,
    max_scenarios: int = 200,
    timeout: Duration = 60,
    hash_seeds: int = 4,
) -> Exploration[R]:
    """Runs a durable function without a fault, and then with a crash before and after each record that this run made,
    a cancel at each wait and after each `undo`, and each timeout expiring. Call `check()` on the report to fail a test.

    Each of the `events`, given as names and values, is sent once, when a run waits for its name. It wins a race against
    tasks. Children and compensations run as tasks of the function's app, or of `apps`, which take precedence.
    `before()` and `after(scenario)` run around each scenario, to reset your fakes and to make assertions about them.
    `timeout` limits the real time of each scenario.

    To find calls that depend on the order of a set, `hash_seeds` new processes then import the function's module and
    replay the journals. They run the code outside steps without your patches, but no step. Pass 0 to skip that.
    """
    if seeds.is_replaying:
        raise SystemExit("its module calls explore when it is imported")
    if not function.signature.is_durable:
        raise TypeError(f"explore needs a durable function, and {function.type} is not one; use dtask.testing.run")
    if interception.cluster is not None:
        raise ExploreError("explore needs a real scheduler; call it outside dtask.testing.inline and capture")
    sends = list(events.items() if isinstance(events, Mapping) else events)
    for name, value in sends:
        values.to_json(value, f"value of the event {name}")
    app = _probed(function, apps)
    positional, named = function.signature.split(arguments or {})
    call = function.call(*positional, **named)
    options: Any = {name: value for name, value in call.options.items() if name not in _DROPPED_OPTIONS}
    call = replace(call, options=options, when=None)
    scenarios: list[Scenario[R]] = []
    attempts: list[w.AttemptAssignment] = []
    warnings: list[str] = []
    faults, unused = [Fault("none")], {name for name, _ in sends}
    with (
        Scheduler(clock=datetime.now(timezone.utc)) as scheduler,
        scheduler.working(app),
        Client(scheduler.address, middleware=app._submit_middleware, store=app._store) as client,
    ):
        # The first run adds the other faults.
        for number, fault in enumerate(faults, 1):
            trial = Trial(f"explore-{number}", fault, sends, client, app.tasks, max_scenarios)
            for task in app.tasks.values():
                if isinstance(task.signature, Probe):
                    task.signature.trial = trial
            if before is not None:
                before()
            scenario = _run(scheduler, client, call, trial, seconds(timeout))
            scenario = replace(scenario, problems=(*scenario.problems, *_problems(scenario, scenarios, after)))
            scenarios.append(scenario)
            attempts += trial.attempts
            unused -= trial.sent
            if number == 1 and not scenario.divergence:
                if scenario.status not in ENDED:
                    raise ExploreError(f"the run never finishes ({scenario.error}); pass each event in events=")
                if len(trial.points) >= max_scenarios:
                    raise ExploreError(too_many(max_scenarios))
                faults += trial.points
    if unused and not scenarios[0].divergence:
        raise ExploreError(f"no run waited for the event {min(unused)!r}; correct its name, or remove it from events=")
    if not any(it.divergence for it in scenarios):
        try:
            if problem := seeds.find_problem(function, attempts, hash_seeds, seconds(timeout)):
                scenarios[0] = replace(scenarios[0], problems=(*scenarios[0].problems, problem))
        except seeds.NotVaried as reason:
            warnings.append(f"cannot compare {function.type} under other hash seeds, because {reason}")
            logging.getLogger("dtask").warning(warnings[-1])
    return Exploration(tuple(scenarios), tuple(warnings))


def _probed(function: TaskFunction[..., Any, Any], others: Iterable[App]) -> App:
    """A copy of the function's app with the tasks of all apps, in which each durable function is a Probe."""
    tasks: dict[str, TaskFunction[..., Any, Any]] = {}
    for each in (function.app, *others):
        each.load()
        tasks |= each.tasks
    app = copy.copy(function.app)
    app.tasks = {type: copy.copy(task) for type, task in (tasks | {function.type: function}).items()}
    for task in app.tasks.values():
        if task.signature.is_durable:
            task.signature = Probe(task.signature)
    return app


def _run(scheduler: Scheduler, client: Client, call: Call[R], trial: Trial, real_seconds: float) -> Scenario[R]:
    job = client.submit(call, id=trial.id, retain="forever")
    until, waits = monotonic() + real_seconds, ""
    if (task := _advance(scheduler, client, trial, until)).status not in ENDED:
        waits = task.waits or "waiting"
        trial.cancel()
        if (task := _advance(scheduler, client, trial, until)).status not in ENDED:
            raise ExploreError(f"a run has not finished after it was cancelled ({task.waits})")
    if trial.error is not None:
        raise trial.error
    steps = tuple(name if id == job.id else f"{id}: {name}" for (id, name), runs in trial.steps.items() if runs > 1)
    if waits or trial.divergence:
        return Scenario(*trial.fault, "waiting", None, waits or "diverged", trial.divergence, steps, ())
    try:
        value, error = job.result(real_seconds), ""
    except TaskFailed as failure:
        value, error = None, failure.error
    changes = [it for it in client.journal(job.id) if it.kind == "compensation"]
    ran = tuple(it.name for it in changes if it.action == "waiting")
    failed = tuple(f"the compensation `{it.name}` failed: {it.error}" for it in changes if it.action == "failed")
    return Scenario(*trial.fault, task.status, value, error, "", steps, ran, failed)


def _advance(scheduler: Scheduler, client: Client, trial: Trial, until: float) -> Task:
    """Moves the clock until the task has finished, or is taken to wait forever."""
    for span in _SPANS:
        if not scheduler._skip(span, until):
            raise trial.error or ExploreError(
                f"the scenario with {trial.fault} has not finished within its timeout; "
                "replace a step or child that blocks or never ends with a fake, or raise timeout="
            )
        if (task := client.get(trial.id)).status in ENDED:
            break
    return task


def _problems(
    scenario: Scenario[R], earlier: list[Scenario[R]], after: Callable[[Scenario[R]], object] | None
) -> Iterable[str]:
    if scenario.divergence:
        yield scenario.divergence
        return
    if scenario.fault in ("crash before", "crash after"):
        baseline = earlier[0]
        if (scenario.status, scenario.value) != (baseline.status, baseline.value):
            yield f"the run {_outcome(scenario)}, but without a fault it {_outcome(baseline)}"
        elif scenario.compensations != baseline.compensations:
            yield f"the compensations were {scenario.compensations}, but without a fault {baseline.compensations}"
    if after is not None:
        try:
            after(scenario)
        except AssertionError as error:
            yield f"an assertion of `after` failed: {error}"


def _outcome(scenario: Scenario[Any]) -> str:
    if scenario.status == "succeeded":
        return f"returned {scenario.value!r:.200}"
    verb = {"cancelled": "was cancelled", "waiting": "did not finish"}.get(scenario.status, scenario.status)
    return f"{verb} ({scenario.error})" if scenario.error else verb
