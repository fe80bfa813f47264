"""Stops, by the leader and by the run timeout (rule 5)."""

import asyncio
import time

from .. import protocol as p
from ..case import Case, check, must, must_end

GRACE, SLACK = 5, 2


async def stop(it: Case, kind: str, reason: int) -> tuple[object, float, str]:
    """Stops a handler in its midst: its report, how long that took, and what it has written."""
    _, session = await it.begin(kind)
    trace = it.trace()
    token = await session.open(kind, trace.payload(40))
    await trace.starts()
    asked = time.monotonic()
    await session.stop(token, reason)
    # A worker that can only kill a handler by ending itself says nothing more.
    report = None
    while report is None and not it.worker.ended:
        report = (session.reports.get(token) or [None])[0]
        must(time.monotonic() < asked + GRACE + SLACK, f"no report and no worker exit within {GRACE + SLACK} s")
        await asyncio.sleep(0.02)
    took = time.monotonic() - asked
    await trace.must_be_dead("after its report")
    return report, took, trace.text


@check("5")
async def stop_cancelled_asks_and_reports_cancelled(it: Case) -> None:
    """A cancelled handler is asked to stop, stops immediately and is reported as CANCELLED."""
    report, took, text = await stop(it, "sleep", p.STOP_REASON_CANCELLED)
    must_end(report, "cancelled")
    must("c" in text and took < 2, f"the handler was not asked to stop, or stopped too slowly ({took:.1f} s)")


@check("5")
async def stop_timed_out_reports_timed_out(it: Case) -> None:
    """A handler that is stopped for its timeout is reported as TIMED_OUT."""
    report, took, _ = await stop(it, "sleep", p.STOP_REASON_TIMED_OUT)
    must_end(report, "timed_out")
    must(took < 2, f"stopping the handler took {took:.1f} s; expected less than 2 s")


@check("5")
async def stop_kills_a_stubborn_handler_after_its_grace(it: Case) -> None:
    """A handler that ignores a stop request is killed after a grace period of 5 s."""
    report, took, _ = await stop(it, "stubborn", p.STOP_REASON_CANCELLED)
    if report is not None:
        must_end(report, "cancelled")
    must(took > GRACE - 1, f"the grace period was {took:.1f} s; expected {GRACE} s")


@check("5")
async def stop_terminated_kills_without_a_grace(it: Case) -> None:
    """A terminated handler is killed without a grace period and reported as CANCELLED."""
    report, took, _ = await stop(it, "stubborn", p.STOP_REASON_TERMINATED)
    if report is not None:
        must_end(report, "cancelled")
    must(took < 2, f"stopping the handler took {took:.1f} s; expected less than 2 s")


@check("5")
async def stop_before_the_open_is_remembered(it: Case) -> None:
    """If a Stop arrives before its Open, the worker reports the attempt without starting it."""
    _, session = await it.begin("sleep")
    trace = it.trace()
    assignment = session.assignment("sleep", trace.payload(5))
    await session.stop(assignment.token, p.STOP_REASON_CANCELLED)
    await session.say(open=p.SessionOpen(assignments=[assignment]))
    must_end(await session.report(assignment.token, within=2), "cancelled")
    must(not trace.text, "the handler was started")


@check("5")
async def run_timeout_is_kept_by_the_worker(it: Case) -> None:
    """The worker enforces an attempt's timeout itself, without waiting for a Stop."""
    _, session = await it.begin("sleep")
    trace = it.trace()
    token = await session.open("sleep", trace.payload(40), timeout_ms=1_500)
    must_end(await session.report(token, within=6), "timed_out")
    await trace.must_be_dead("after its report")


@check("5")
async def stop_of_an_unknown_token_harms_nobody(it: Case) -> None:
    """A Stop for a finished or unknown attempt does not affect other attempts."""
    _, session = await it.begin("echo", "sleep")
    trace = it.trace()
    running = await session.open("sleep", trace.payload(2))
    done = await session.open("echo", 1)
    await session.report(done)
    for token in (done, 9_999_999):
        await session.stop(token, p.STOP_REASON_CANCELLED)
    must_end(await session.report(running), "succeeded")
    must(len(session.reports[done]) == 1, "the finished attempt was reported again")
    await asyncio.sleep(0)
