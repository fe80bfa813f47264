"""Holds a worker to the transcripts that the oracle predicts for random durable programs."""

import asyncio
import json
from collections.abc import Sequence

from ..case import Case, check, must
from ..flow import Attempt, has_earlier_hash
from ..journal import Encodings
from ..leader import Failed
from ..oracle.history import History, history_of
from ..oracle.situations import Situation
from ..subject import SLOTS

SEEDS = range(280)


def sample(histories: Sequence[History]) -> list[History]:
    """A few short histories that together reach every situation."""
    chosen, missing = [], set(Situation)
    while missing:
        chosen.append(max(histories, key=lambda history: len(history.reached & missing) / cost(history)))
        missing -= chosen[-1].reached
    return chosen


def cost(history: History) -> int:
    """Roughly the number of processes that a script starts."""
    return sum(1 + len(it.journal or ()) + len(it.writes) + len(it.runs) for it in history.attempts)


async def verify(attempt: Attempt) -> None:
    try:
        await attempt.serve()
        attempt.verify()
    except Failed as failure:
        case = attempt.case
        journal = [f"{entry.state} {entry.kind} {entry.name}" for entry in case.journal or ()]
        details = f"program: {json.dumps(case.program)}\n      journal: {journal}\n      answers: {case.answers}"
        raise Failed(f"\n    {case.name}: {failure}\n      {details}") from None


@check("durable")
async def durable_random_programs_match_the_oracle(it: Case) -> None:
    """With crashes, code changes and rolling deploys, each attempt has the predicted steps, writes and report."""
    _, session = await it.begin("flow")
    compares_steps = await has_earlier_hash(it, session)
    # All leaders share this event loop, and a worker leaves one that is silent for 2 s.
    histories = await asyncio.to_thread(lambda: [history_of(seed, compares_steps) for seed in it.seeds or SEEDS])
    if it.seeds is None:
        missing = set(Situation).difference(*(history.reached for history in histories))
        must(not missing, f"no program reaches {sorted(situation.name for situation in missing)}")
        if "fail_for_good" not in session.hello.kinds:
            histories = await asyncio.to_thread(sample, histories)
    waiting, encodings = iter(histories), Encodings()
    attempts: list[Attempt] = []

    async def fill_slot() -> None:
        for history in waiting:
            for case in history.attempts:
                attempts.append(attempt := Attempt(it, session, case, encodings))
                await attempt.open()
                await verify(attempt)

    # Each slot stops at its first failure, which keeps the output short.
    errors = await asyncio.gather(*(fill_slot() for _ in range(SLOTS)), return_exceptions=True)
    must(
        not any(errors), "".join(str(error) if isinstance(error, Failed) else repr(error) for error in errors if error)
    )
    # This finds a step or a write that came after its attempt's report.
    for attempt in attempts:
        await verify(attempt)
        await asyncio.sleep(0)
