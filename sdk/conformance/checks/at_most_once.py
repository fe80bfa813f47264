"""A handler that is declared at-most-once stays so, however its task was submitted."""

import json
from typing import Any

from .. import protocol as p
from ..case import Case, check, must, must_end
from ..leader import Session


async def attempt(session: Session, kind: str, number: int, follows_unknown_outcome: bool) -> Any:
    assignment = session.assignment(kind, number)
    assignment.attempt, assignment.follows_unknown_outcome = number, follows_unknown_outcome
    await session.say(open=p.SessionOpen(assignments=[assignment]))
    return await session.report(assignment.token)


@check("at-most-once")
async def at_most_once_handler_is_refused_after_an_unknown_outcome(it: Case) -> None:
    """Only an at-most-once handler is refused, and only if the assignment sets follows_unknown_outcome."""
    _, session = await it.begin("once", "echo")
    for kind, number, follows in (("once", 1, False), ("once", 2, False), ("echo", 2, True)):
        must_end(report := await attempt(session, kind, number, follows), "succeeded")
        must(json.loads(report.output) == number, f"the result of {kind} is {report.output!r}; expected {number}")
    must_end(report := await attempt(session, "once", 2, True), "failed")
    must(report.not_retryable, "the report does not set not_retryable")
    must(report.error.startswith("outcome_unknown: "), f"the error is {report.error!r}; expected outcome_unknown: ...")
    must(not report.output, f"the handler ran, and returned {report.output!r}")
