"""Reports are true: about whether a handler started, and about why its attempt ended."""

import asyncio
import signal
import time
from typing import Any

from .. import protocol as p
from ..case import Case, Skipped, check, must, must_end
from ..leader import Failed, Leader, Session
from ..subject import SLOTS

# How long a watchdog may take to connect after its worker has exited.
WATCHDOG_WAIT = 8


def must_be_declined(report: Any) -> None:
    must_end(report, "interrupted")
    must(report.not_started, "the handler was never invoked, but the report does not set not_started")
    must(not report.HasField("started_at_us"), "the handler was never invoked, but the report has a start time")


def must_admit_start(report: Any) -> None:
    must(not report.not_started, "the handler ran, but the report sets not_started")
    if report.outcome == p.ATTEMPT_OUTCOME_INTERRUPTED:
        # Schedulers that predate not_started take a missing start time to mean the same.
        must(report.HasField("started_at_us"), "the handler ran, but the INTERRUPTED report has no start time")


async def final_reports(
    it: Case, leader: Leader, session: Session, tokens: list[int], *, resend: list[int]
) -> dict[int, Any]:
    """Returns the reports for `tokens`, from the worker or, if it exits first, from its watchdog.

    The leader opens only the tokens in `resend` again in the watchdog's session. A worker without a watchdog leaves
    its attempts unreported.
    """
    deadline = time.monotonic() + 20
    while not set(tokens) <= session.reports.keys() and not it.worker.ended:
        must(time.monotonic() < deadline, "the worker neither reported nor exited within 20 s")
        await asyncio.sleep(0.05)
    reports = {token: session.reports[token][0] for token in tokens if token in session.reports}
    missing = [token for token in tokens if token not in reports]
    if not missing:
        return reports
    try:
        watchdog = await leader.session(within=WATCHDOG_WAIT)
    except Failed:
        if it.has_watchdog:
            raise
        if not reports:
            raise Skipped("the worker has no watchdog, and reported nothing") from None
        return reports
    # A real leader sends these before it answers the first heartbeat.
    watchdog.answers = False
    await watchdog.welcome()
    for token in resend:
        await watchdog.open("stubborn", None, token)
    return reports | {token: await watchdog.report(token) for token in missing}


@check("1")
async def attempt_without_a_free_slot_is_reported_as_not_started(it: Case) -> None:
    """An attempt that finds no free slot is reported with not_started."""
    _, session = await it.begin("sleep", "echo")
    for _ in range(SLOTS):
        await session.open("sleep", it.trace().payload(20))
    must_be_declined(await session.report(await session.open("echo", 1)))


@check("1")
async def draining_worker_sets_not_started_only_for_declined_attempts(it: Case) -> None:
    """A draining worker sets not_started for a new attempt, and not for one that it interrupts."""
    _, session = await it.begin("sleep", "echo")
    trace = it.trace()
    token = await session.open("sleep", trace.payload(40))
    await trace.starts()
    it.worker.signal(signal.SIGTERM)
    await session.until("Draining", lambda: session.heard("draining"), within=3)
    must_be_declined(await session.report(await session.open("echo", 1)))
    report = await session.report(token, within=8)
    must_end(report, "interrupted")
    must_admit_start(report)


async def drain_with(it: Case, kind: str) -> None:
    leader, session = await it.begin(kind)
    trace = it.trace()
    token = await session.open(kind, trace.payload(40))
    await trace.starts()
    it.worker.signal(signal.SIGTERM)
    for report in (await final_reports(it, leader, session, [token], resend=[token])).values():
        must_end(report, "interrupted", "lost")
        must_admit_start(report)


@check("1")
async def stubborn_handler_of_a_draining_worker_is_reported_as_started(it: Case) -> None:
    """A handler that ignores its stop signal during a drain is never reported as not started."""
    await drain_with(it, "stubborn")


@check("1")
async def hanging_handler_of_a_draining_worker_is_reported_as_started(it: Case) -> None:
    """A handler that hangs in one call does not block a drain, and is never reported as not started."""
    await drain_with(it, "hang")


@check("6")
async def watchdog_never_reports_not_started(it: Case) -> None:
    """After kill -9, the watchdog cannot know which handlers were invoked, so it never sets not_started."""
    leader, session = await it.begin("stubborn")
    trace = it.trace()
    token = await session.open("stubborn", trace.payload(40))
    await trace.starts()
    it.worker.signal(signal.SIGKILL)
    tokens = [token, session.assignment("stubborn").token]
    for report in (await final_reports(it, leader, session, tokens, resend=tokens)).values():
        must_end(report, "lost")
        must_admit_start(report)


async def end_without_a_lease(it: Case, reason: int) -> Any:
    """Stops a handler that returns 3 s later. The leader does not extend its lease in the meantime."""
    _, session = await it.begin("stubborn")
    trace = it.trace()
    token = await session.open("stubborn", trace.payload(3))
    await trace.starts()
    await session.stop(token, reason)
    session.lost.add(token)
    return await session.report(token, within=8)


@check("5")
async def timed_out_attempt_is_reported_after_its_lease_is_withdrawn(it: Case) -> None:
    """A timed-out handler that returns after the leader stopped extending its lease is reported as TIMED_OUT."""
    must_end(await end_without_a_lease(it, p.STOP_REASON_TIMED_OUT), "timed_out")


@check("5")
async def cancelled_attempt_is_reported_after_its_lease_is_withdrawn(it: Case) -> None:
    """A cancelled handler that returns after the leader stopped extending its lease is reported as CANCELLED."""
    must_end(await end_without_a_lease(it, p.STOP_REASON_CANCELLED), "cancelled")


@check("5")
async def handler_that_blocks_past_its_timeout_is_timed_out(it: Case) -> None:
    """A handler that blocks the worker until after its run timeout is reported as TIMED_OUT."""
    _, session = await it.begin("block")
    token = await session.open("block", it.trace().payload(2), timeout_ms=500)
    must_end(await session.report(token, within=8), "timed_out")


@check("6")
async def worker_that_exits_over_a_hanging_handler_leaves_true_reports(it: Case) -> None:
    """The hanging attempt is reported as TIMED_OUT, the others as started, and the worker logs the task's id."""
    leader, session = await it.begin("hang", "sleep")
    hanging, healthy = it.trace(), it.trace()
    other = await session.open("sleep", healthy.payload(40))
    token = await session.open("hang", hanging.payload(40), timeout_ms=1_000)
    await hanging.starts()
    await healthy.starts()
    await session.stop(token, p.STOP_REASON_TIMED_OUT)
    session.lost.add(token)
    # A leader does not resend an attempt whose lease it no longer extends.
    reports = await final_reports(it, leader, session, [token, other], resend=[other])
    must(len(reports) == 2, "the worker exited, and no watchdog reported its attempts")
    must_end(reports[token], "timed_out")
    must_end(reports[other], "interrupted")
    must_admit_start(reports[other])
    must("hang-task" in it.worker.log.read_text(), "the worker's log does not mention the task that did not stop")


@check("frames")
async def payload_that_does_not_fit_is_retryable(it: Case) -> None:
    """A payload that the handler cannot read fails the attempt, and another worker may retry it."""
    _, session = await it.begin("sleep")
    for payload in (b'"text"', b'{"file": [], "seconds": "soon", "unknown": 1}', b"not JSON"):
        assignment = session.assignment("sleep")
        assignment.payload = payload
        await session.say(open=p.SessionOpen(assignments=[assignment]))
        report = await session.report(assignment.token)
        must_end(report, "failed")
        must(not report.not_retryable, f"the payload {payload!r} fails permanently: {report.error!r}")


@check("logs")
async def failed_attempts_are_logged(it: Case) -> None:
    """An SDK worker logs the task id and the error of each attempt that fails or times out."""
    _, session = await it.begin("fail", "fail_for_good", "sleep")
    await session.report(await session.open("fail", {"error": "out of paper"}))
    await session.report(await session.open("fail_for_good", {"error": "no such address"}))
    await session.report(await session.open("sleep", it.trace().payload(20), timeout_ms=300))
    await session.next_heartbeat()
    log = it.worker.log.read_text()
    for text in ("fail-task", "out of paper", "fail_for_good-task", "no such address", "sleep-task"):
        must(text in log, f"the worker's log does not contain {text!r}")


@check("notes")
async def handler_gets_the_time_zone_of_its_schedule(it: Case) -> None:
    """The assignment's time zone reaches the handler."""
    _, session = await it.begin("zone")
    assignment = session.assignment("zone")
    assignment.timezone = "Europe/Paris"
    await session.say(open=p.SessionOpen(assignments=[assignment]))
    report = await session.report(assignment.token)
    must(report.output == b'"Europe/Paris"', f"the handler saw {report.output!r}")


@check("notes")
async def handler_gets_the_time_from_which_its_run_has_moved(it: Case) -> None:
    """`moved_from_us` reaches the handler, and 0 means that the run has not moved."""
    _, session = await it.begin("moved")
    for seconds, expected in [(1_800_000_000, [b"1800000000"]), (0, [b"null", b""])]:
        assignment = session.assignment("moved")
        assignment.moved_from_us = seconds * 1_000_000
        await session.say(open=p.SessionOpen(assignments=[assignment]))
        report = await session.report(assignment.token)
        must(report.output in expected, f"the handler saw {report.output!r}")
