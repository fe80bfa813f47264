"""An attempt whose lease is over is dead (rule 3), also when the worker itself cannot move."""

import asyncio
import signal
import time

from ..case import Case, Skipped, check, must, must_end
from ..leader import Failed, Session
from ..subject import Trace

# Of 15 s: until then handlers may live on, from then on they must be dead; and what a busy machine costs.
LIVES, DEAD, SLACK = 8, 13, 1


async def until(session: Session, seconds: float) -> None:
    """Sleeps until so long after the sending of the newest answered heartbeat."""
    await asyncio.sleep(max(0, session.answered_at + seconds - time.monotonic()))


async def begin(it: Case, kind: str) -> tuple[Session, Trace, int]:
    _, session = await it.begin(kind)
    trace = it.trace()
    token = await session.open(kind, trace.payload(40))
    await trace.starts()
    await session.next_heartbeat()
    return session, trace, token


async def fall_silent(it: Case, session: Session) -> None:
    """No heartbeat is answered any more, and nobody else answers a Hello."""
    session.answers = False


@check("3")
async def handlers_live_through_a_lost_connection(it: Case) -> None:
    """Handlers keep running through a broken connection and 6 s without a leader."""
    leader, session = await it.begin("sleep")
    trace = it.trace()
    token = await session.open("sleep", trace.payload(10))
    await trace.starts()
    port = int(leader.address.rpartition(":")[2])
    await leader.stop()
    await asyncio.sleep(6)
    await trace.must_live("after 6 s without a leader")
    session = await (await it.leader(port)).welcomed()
    must(token in session.hello.tokens, "the Hello does not list the running attempt's token")
    must_end(await session.report(token, within=12), "succeeded")
    must("c" not in trace.text, "the handler was asked to stop")


@check("3")
async def handler_is_asked_to_end_before_its_lease_does(it: Case) -> None:
    """When heartbeats go unanswered, a handler keeps running at first and is asked to stop before its lease expires."""
    session, trace, _ = await begin(it, "sleep")
    await fall_silent(it, session)
    await until(session, LIVES - 1)
    await trace.must_live(f"{LIVES - 1} s after the last answered heartbeat")
    await until(session, DEAD + SLACK)
    await trace.must_be_dead(f"{DEAD} s after the last answered heartbeat")
    must("c" in trace.text, "the handler was killed without first being asked to stop")


@check("3")
async def stubborn_handler_dies_with_its_lease(it: Case) -> None:
    """A handler that ignores stop requests is killed before its lease expires."""
    session, trace, _ = await begin(it, "stubborn")
    await fall_silent(it, session)
    await until(session, LIVES - 1)
    await trace.must_live(f"{LIVES - 1} s after the last answered heartbeat")
    await until(session, DEAD + SLACK)
    await trace.must_be_dead(f"{DEAD} s after the last answered heartbeat")


@check("3")
async def frozen_worker_has_no_living_handlers(it: Case) -> None:
    """If SIGSTOP freezes the worker, its handlers stop before their leases expire and do not resume after SIGCONT."""
    session, trace, _ = await begin(it, "stubborn")
    it.worker.signal(signal.SIGSTOP)
    await until(session, DEAD + SLACK)
    await trace.must_be_dead(f"{DEAD} s after the last answered heartbeat")
    it.worker.signal(signal.SIGCONT)
    await trace.must_be_dead("after SIGCONT")


@check("3")
async def blocked_worker_has_no_living_handlers(it: Case) -> None:
    """A handler that blocks the worker's heartbeat thread is killed before its lease expires."""
    _, session = await it.begin("block")
    trace = it.trace()
    await session.open("block", trace.payload(40))
    await trace.starts()
    await until(session, DEAD + SLACK)
    await trace.must_be_dead(f"{DEAD} s after the last answered heartbeat")


@check("6")
async def heir_of_a_dead_worker_reports_lost(it: Case) -> None:
    """After kill -9, the watchdog connects as the same instance, draining and without tokens, and reports LOST."""
    leader, session = await it.begin("stubborn")
    trace = it.trace()
    token = await session.open("stubborn", trace.payload(40))
    await trace.starts()
    it.worker.signal(signal.SIGKILL)
    try:
        heir = await leader.session(within=8)
    except Failed as error:
        raise Skipped("no watchdog connected, so the cluster would wait for the lease to expire") from error
    hello = heir.hello
    must(hello.instance == session.hello.instance, "the watchdog's Hello has a different instance")
    must(hello.draining and not hello.tokens, "the watchdog's Hello lists tokens or does not set draining")
    await trace.must_be_dead("when the watchdog connected")
    await heir.welcome()
    await heir.open("stubborn", trace.payload(40), token)
    must_end(await heir.report(token), "lost")
