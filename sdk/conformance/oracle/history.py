"""Builds all attempts of one seeded run, and checks that the rules for replay give it a correct outcome."""

import itertools
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from random import Random
from typing import Any

from ..case import must
from ..flow import Operation, Replay
from .cluster import Cluster
from .model import Model, RunawayLoopError
from .programs import MAIN_ITERATIONS, MAIN_LOOP, Generator, repaired
from .situations import Situation
from .straight import StraightRun

# In these situations, the rules let a changed call take the entry of another call.
UNPROTECTED = {Situation.MISMATCH_TOLERATED, Situation.CALL_WITHOUT_FINGERPRINT, Situation.ENTRY_WITHOUT_FINGERPRINT}


@dataclass
class History:
    attempts: list[Replay] = field(default_factory=list)
    reached: set[Situation] = field(default_factory=set)


def history_of(seed: int) -> History:
    """Deploys the new version after a few attempts, and rolls it back if it diverges before it has written anything."""
    random = Random(seed)
    versions, cluster, history = Generator(random).versions(), Cluster(random), History()
    deploy_at, upgrade_at = random.choice([2, 2, 2, 3, 3, 4]), random.randint(2, 20)
    program, is_protected = versions.old, True
    failed_inputs: set[int] = set()
    for number in itertools.count(1):
        if number == upgrade_at:
            cluster.drop_fingerprints()
        if number == deploy_at:
            program = versions.new
        breaks_rules = program is versions.new and versions.breaks_rules
        model, name = Model(cluster), f"seed {seed} (change: {versions.change}), attempt {number}"
        try:
            attempt = model.attempt(name, repaired(program, failed_inputs))
        except RunawayLoopError:
            must(breaks_rules and model.reached & UNPROTECTED, f"{name}: the model gives a loop a wrong state")
            return history
        history.attempts.append(attempt)
        history.reached |= model.reached
        failed_inputs |= model.failed_inputs
        complains = attempt.ends.diverged or attempt.warns or attempt.logs
        must(breaks_rules or not complains, f"{name}: the model rejects a valid program")
        if attempt.ends.diverged:
            if any(it.writes for it in history.attempts[deploy_at - 1 :]):
                return history
            program, is_protected = versions.old, True
        elif breaks_rules and model.reached & UNPROTECTED:
            is_protected = False
        if attempt.ends.outcome == "succeeded" or attempt.ends.not_retryable:
            break
        cluster.pass_time()
    if is_protected:
        found = (comparable(program, attempt.ends.output), sorted(cluster.effects))
        correct = list(straight_outcomes(program, versions.old))
        must(found in correct, f"{name}: the model ends with {found}, but an uninterrupted run with {correct[0]}")
        if breaks_rules:
            history.reached.add(Situation.FINISHED_AFTER_BREAKING_CHANGE)
        elif number > deploy_at and program is versions.old:
            history.reached.add(Situation.FINISHED_AFTER_ROLLBACK)
    return history


def straight_outcomes(program: Sequence[Operation], old: Sequence[Operation]) -> Iterator[tuple[Any, list[str]]]:
    """The result and effects for each answer of the new guard, and each iteration at which the new code can start."""
    bodies = [old[0]["body"]] * MAIN_ITERATIONS if old[0].get("loop") == MAIN_LOOP else []
    for takes_new_branch, count in itertools.product((True, False), range(len(bodies) + 1)):
        run = StraightRun(takes_new_branch, bodies[:count])
        yield comparable(program, run.result(program)), sorted(run.effects)


def comparable(program: Sequence[Operation], results: list[Any] | None) -> list[Any] | None:
    """Leaves out the results that are meant to depend on the journal."""
    return results and [it for op, it in zip(program, results, strict=True) if not op.keys() & {"id", "replaying"}]
