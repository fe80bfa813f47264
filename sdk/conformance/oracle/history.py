"""Builds all attempts of one seeded run, and checks that the rules for replay give it a correct outcome."""

import itertools
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from random import Random
from typing import Any

from ..case import must
from ..flow import Operation, Replay
from ..leader import Failed
from .cluster import Cluster
from .model import Model, RunawayLoopError
from .programs import MAIN_ITERATIONS, MAIN_LOOP, ROLLING, Generator, Versions, repaired
from .situations import Situation
from .straight import StraightRun

# After this many attempts of a rolling deploy, only workers with the new code are left.
MIXED_ATTEMPTS = 6


@dataclass
class History:
    attempts: list[Replay] = field(default_factory=list)
    reached: set[Situation] = field(default_factory=set)


class Run:
    """One run of a generated program, to which a deploy adds attempts."""

    def __init__(self, seed: int, has_earlier_hash: bool) -> None:
        self.random = Random(seed)
        self.versions, self.cluster, self.history = Generator(self.random).versions(), Cluster(self.random), History()
        self.name = ""
        """Identifies the latest attempt."""
        self._seed, self._has_earlier_hash = seed, has_earlier_hash
        self._failed_inputs: set[int] = set()

    def attempt(self, program: Sequence[Operation]) -> tuple[Replay | None, bool]:
        """Returns the transcript, or None for a runaway loop, and whether each input was compared with its entry."""
        self.name = f"seed {self._seed} (change: {self.versions.change}), attempt {len(self.history.attempts) + 1}"
        model = Model(self.cluster, self._has_earlier_hash)
        try:
            attempt = model.attempt(self.name, repaired(program, self._failed_inputs))
        except RunawayLoopError:
            return None, model.is_protected
        self.history.attempts.append(attempt)
        self.history.reached |= model.reached
        self._failed_inputs |= model.failed_inputs
        self.cluster.pass_time()
        return attempt, model.is_protected

    def verify_outcome(self, program: Sequence[Operation]) -> None:
        """Compares the result and effects of the finished run with those of an uninterrupted one."""
        found = (comparable(program, self.history.attempts[-1].ends.output), sorted(self.cluster.effects))
        correct = list(straight_outcomes(program, self.versions))
        must(found in correct, f"{self.name}: the model ends with {found}, but an uninterrupted run with {correct[0]}")


def history_of(seed: int, has_earlier_hash: bool) -> History:
    run = Run(seed, has_earlier_hash)
    if run.versions.change == ROLLING:
        deploy_gradually(run)
    else:
        deploy_at_once(run)
    return run.history


def deploy_at_once(run: Run) -> None:
    """Deploys the new version after a few attempts, and rolls it back if it diverges before it has written anything."""
    random, versions, cluster, history = run.random, run.versions, run.cluster, run.history
    deploy_at, upgrade_at = random.choice([2, 2, 2, 3, 3, 4]), random.randint(2, 10)
    level_5_at = random.choice([1, 1, 1, 5])
    program, is_protected = versions.old, True
    for number in itertools.count(1):
        cluster.accepts_held_entries = number >= level_5_at
        if number == upgrade_at:
            random.choice([cluster.drop_fingerprints, cluster.use_earlier_hashes])()
        if number == deploy_at:
            program = versions.new
        breaks_rules = program is versions.new and versions.breaks_rules
        attempt, has_compared = run.attempt(program)
        if attempt is None:
            return must(breaks_rules and not has_compared, f"{run.name}: the model gives a loop a wrong state")
        if attempt.ends.diverged:
            must(breaks_rules, f"{run.name}: the model rejects a valid program")
            if any(it.writes or it.starts for it in history.attempts[deploy_at - 1 :]):
                return
            program, is_protected = versions.old, True
        elif breaks_rules and not has_compared:
            is_protected = False
        if ends_run(attempt):
            break
    if is_protected:
        run.verify_outcome(program)
        if breaks_rules:
            history.reached.add(Situation.FINISHED_AFTER_BREAKING_CHANGE)
        elif number > deploy_at and program is versions.old:
            history.reached.add(Situation.FINISHED_AFTER_ROLLBACK)


def deploy_gradually(run: Run) -> None:
    """Gives each attempt the old or the guarded code. The journal must follow one branch, which the latter finishes."""
    versions = run.versions
    for number in itertools.count(1):
        is_mixed = number <= MIXED_ATTEMPTS
        # Only an attempt that is cut short can leave the choice of the branch to another version.
        run.cluster.fault_rate = 0.5 if is_mixed else 0
        program = versions.old if is_mixed and run.random.random() < 0.5 else versions.new
        attempt, _ = run.attempt(program)
        if attempt is None or (attempt.ends.diverged and program is versions.new):
            raise Failed(f"{run.name}: in the model, the guarded code cannot continue a run that the old code has had")
        if ends_run(attempt):
            break
    run.verify_outcome(program)
    if any(it.ends.diverged for it in run.history.attempts):
        run.history.reached.add(Situation.FINISHED_AFTER_OLD_CODE_DIVERGED)


def ends_run(attempt: Replay) -> bool:
    return attempt.ends.outcome == "succeeded" or bool(attempt.ends.not_retryable)


def straight_outcomes(program: Sequence[Operation], versions: Versions) -> Iterator[tuple[Any, list[str]]]:
    """The result and effects for each answer of the new guard, and each version that an iteration can have had."""
    choices: list[Sequence[Sequence[Operation]]] = [[]]
    if versions.old[0].get("loop") == MAIN_LOOP:
        old, new = versions.old[0]["body"], versions.new[0]["body"]
        choices = [[old] * count for count in range(MAIN_ITERATIONS + 1)]
        if versions.change == ROLLING:
            choices = list(itertools.product((old, new), repeat=MAIN_ITERATIONS))
    for takes_new_branch, bodies in itertools.product((True, False), choices):
        run = StraightRun(takes_new_branch, bodies)
        yield comparable(program, run.result(program)), sorted(run.effects)


def comparable(program: Sequence[Operation], results: list[Any] | None) -> list[Any] | None:
    """Leaves out the results that are meant to depend on the journal."""
    return results and [it for op, it in zip(program, results, strict=True) if not op.keys() & {"id", "replaying"}]
