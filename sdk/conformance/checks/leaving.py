"""How a worker leaves: at SIGTERM, and when it is dismissed."""

import signal

from .. import protocol as p
from ..case import Case, check, must, must_end
from ..leader import Session


async def must_drain(session: Session) -> None:
    await session.until("Draining", lambda: session.heard("draining"), within=3)


@check("leaving")
async def sigterm_lets_handlers_finish(it: Case) -> None:
    """After SIGTERM, the worker starts no new attempts, lets running ones finish and exits with status 0."""
    _, session = await it.begin("sleep", "echo")
    trace = it.trace()
    token = await session.open("sleep", trace.payload(2))
    await trace.starts()
    it.worker.signal(signal.SIGTERM)
    await must_drain(session)
    must_end(await session.report(await session.open("echo", "too late"), within=2), "interrupted")
    must_end(await session.report(token), "succeeded")
    must(await it.worker.exit_code(5) == 0, "the worker did not exit with status 0")


@check("leaving")
async def sigterm_hands_back_what_does_not_finish(it: Case) -> None:
    """Attempts that are still running after DTASK_DRAIN_TIMEOUT are stopped and reported as INTERRUPTED."""
    _, session = await it.begin("sleep")
    trace = it.trace()
    token = await session.open("sleep", trace.payload(40))
    await trace.starts()
    it.worker.signal(signal.SIGTERM)
    must_end(await session.report(token, within=7), "interrupted")
    await trace.must_be_dead("after its report")
    must(await it.worker.exit_code(5) == 0, "the worker did not exit with status 0")


@check("leaving")
async def idle_worker_ends_at_sigterm(it: Case) -> None:
    """After SIGTERM, an idle worker sends Draining and exits immediately."""
    _, session = await it.begin("echo")
    # A worker that has not read the Welcome yet has no session on which to send Draining.
    await session.report(await session.open("echo", "connected"))
    it.worker.signal(signal.SIGTERM)
    await must_drain(session)
    must(await it.worker.exit_code(5) == 0, "the worker did not exit with status 0")


@check("leaving")
async def last_result_is_waited_for(it: Case) -> None:
    """A draining worker does not exit until its last result is acknowledged."""
    leader, session = await it.begin("sleep")
    session.acknowledges = False
    trace = it.trace()
    token = await session.open("sleep", trace.payload(1))
    await trace.starts()
    it.worker.signal(signal.SIGTERM)
    await session.report(token)
    session.end()
    session = await leader.welcomed()
    must(session.hello.draining, "the new Hello does not set draining")
    must_end(await session.report(token), "succeeded")
    must(await it.worker.exit_code(5) == 0, "the worker did not exit with status 0")


@check("leaving")
async def dismissed_worker_finishes_and_ends(it: Case) -> None:
    """A dismissed worker starts no new attempts, finishes running ones without a time limit and exits with status 0."""
    _, session = await it.begin("sleep", "echo")
    trace = it.trace()
    token = await session.open("sleep", trace.payload(5))
    await trace.starts()
    await session.say(renewed=p.SessionRenewed(dismissed=True))
    await must_drain(session)
    must_end(await session.report(await session.open("echo", "too late"), within=2), "interrupted")
    must_end(await session.report(token, within=8), "succeeded")
    must(await it.worker.exit_code(5) == 0, "the worker did not exit with status 0")
