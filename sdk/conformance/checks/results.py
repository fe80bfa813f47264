"""Results that are not acknowledged (rule 2), and what is no longer the worker's (rule 4)."""

import asyncio

from .. import protocol as p
from ..case import Case, check, must, must_end


@check("2")
async def result_is_named_until_acknowledged(it: Case) -> None:
    """Heartbeats list a result's token until the result is acknowledged, and not afterwards."""
    _, session = await it.begin("echo")
    session.acknowledges = False
    token = await session.open("echo", "kept")
    await session.report(token)
    for _ in range(2):
        must(token in (await session.next_heartbeat()).tokens, "a heartbeat omits the unacknowledged token")
    await session.acknowledge(token)
    await session.next_heartbeat()
    must(token not in (await session.next_heartbeat()).tokens, "a heartbeat still lists the acknowledged token")


@check("2")
async def result_is_reported_again_after_a_reconnect(it: Case) -> None:
    """After a Welcome that extends its lease, an unacknowledged result is reported again."""
    leader, session = await it.begin("echo")
    session.acknowledges = False
    token = await session.open("echo", "again")
    await session.report(token)
    session.end()
    session = await leader.welcomed()
    must(token in session.hello.tokens, "the Hello does not list the result's token")
    report = await session.report(token)
    must_end(report, "succeeded")
    must(report.output == b'"again"', f"the repeated result is {report.output!r}")


@check("2")
async def result_of_a_lost_connection_arrives(it: Case) -> None:
    """An attempt that finishes while no leader is reachable is reported to the next leader."""
    leader, session = await it.begin("sleep")
    trace = it.trace()
    token = await session.open("sleep", trace.payload(1.5))
    await trace.starts()
    session.end()
    port = int(leader.address.rpartition(":")[2])
    await leader.stop()
    await asyncio.sleep(3)
    session = await (await it.leader(port)).welcomed()
    must(token in session.hello.tokens, "the Hello does not list the result's token")
    must_end(await session.report(token), "succeeded")


@check("4")
async def result_that_is_not_extended_is_forgotten(it: Case) -> None:
    """If the Welcome does not extend a result's lease, the worker discards the result and stops listing its token."""
    leader, session = await it.begin("echo")
    session.acknowledges = False
    token = await session.open("echo", "lost")
    await session.report(token)
    session.end()
    session = await leader.session()
    await session.welcome(without={token})
    must(token not in (await session.next_heartbeat()).tokens, "a heartbeat still lists the lost result's token")
    must(token not in session.reports, "the lost result is reported again")


@check("4")
async def handler_that_is_not_extended_is_stopped(it: Case) -> None:
    """If a heartbeat response omits a running attempt, the worker stops that handler and no other."""
    _, session = await it.begin("sleep")
    lost, kept = it.trace(), it.trace()
    token = await session.open("sleep", lost.payload(30))
    other = await session.open("sleep", kept.payload(4))
    await lost.starts()
    await kept.starts()
    session.lost.add(token)
    await session.next_heartbeat()
    await asyncio.sleep(1)
    await lost.must_be_dead("1 s after the heartbeat response")
    must_end(await session.report(other, within=8), "succeeded")
    must(all(report.outcome != p.ATTEMPT_OUTCOME_SUCCEEDED for report in session.reports.get(token, [])),
         "the lost attempt is reported as succeeded")


@check("4")
async def handler_that_a_welcome_leaves_out_is_stopped(it: Case) -> None:
    """If the Welcome of a new session omits a running attempt, the worker stops its handler."""
    leader, session = await it.begin("sleep")
    trace = it.trace()
    token = await session.open("sleep", trace.payload(30))
    await trace.starts()
    session.end()
    session = await leader.session()
    must(token in session.hello.tokens, "the Hello does not list the running attempt's token")
    await session.welcome(without={token})
    await asyncio.sleep(1)
    await trace.must_be_dead("1 s after the Welcome")


@check("4")
async def older_answer_says_nothing_about_newer_attempts(it: Case) -> None:
    """The response to a heartbeat that was sent before an Open does not stop the newly opened attempt."""
    _, session = await it.begin("sleep")
    session.answers = False
    heartbeat = await session.next_heartbeat()
    trace = it.trace()
    token = await session.open("sleep", trace.payload(2))
    await trace.starts()
    if len(session.heard("heartbeat")) > 1 and token in session.heard("heartbeat")[-1].tokens:
        heartbeat = next(beat for beat in reversed(session.heard("heartbeat")) if token not in beat.tokens)
    await session.renew(heartbeat)
    session.answers = True
    must_end(await session.report(token), "succeeded")
