"""Checks of how soon progress is sent, of the progress in a report, and of exact retry delays."""

import json
import time
from typing import Any

from .. import protocol as p
from ..case import Case, Skipped, check, must, must_end
from ..leader import Session

DATA = {"rows": [1, 2], "file": "größer.csv"}


async def begin(it: Case, kind: str) -> Session:
    """Starts a worker with 3 s between heartbeats, so that progress cannot rely on them."""
    session = await it.start(await it.leader())
    if "tell" not in session.hello.kinds:
        raise Skipped("the worker has no handler for tell")
    must(kind in session.hello.kinds, f"the worker has a handler for tell, but none for {kind}")
    await session.welcome(heartbeat_ms=3_000)
    return session


def advance(steps: list[dict[str, Any]], seconds: float = 0, wait: float = 0, fail: bool = False) -> dict[str, Any]:
    return {"steps": steps, "seconds": seconds, "wait": wait, "fail": fail}


def step(percent: int, data: object = None) -> dict[str, Any]:
    return {"progress": percent, "note": f"step {percent}", "data": data}


def received(session: Session) -> list[Any]:
    return [entry for frame in session.heard("progress") for entry in frame.attempts]


def as_step(progress: Any) -> dict[str, Any]:
    return {"progress": progress.percent, "note": progress.note, "data": json.loads(progress.data or "null")}


@check("progress")
async def progress_is_sent_within_a_second(it: Case) -> None:
    """The worker sends changing progress at least once a second, and at most once every 250 ms."""
    session = await begin(it, "advance")
    began = time.monotonic()
    await session.report(await session.open("advance", advance([step(n) for n in range(100)], 0.05)), within=30)
    elapsed, sent = time.monotonic() - began, [entry.percent for entry in received(session)]
    must(sent == sorted(set(sent)), f"progress was repeated or reordered: {sent}")
    must(len(sent) >= 5, f"the handler reported progress for 5 s, but the worker sent only {sent}")
    must(len(sent) <= elapsed / 0.25 + 2, f"the worker sent progress {len(sent)} times in {elapsed:.1f} s")


@check("progress")
async def progress_that_was_held_back_is_sent_with_its_data(it: Case) -> None:
    """A change that closely follows a message is sent without a further change or heartbeat, with its data."""
    session = await begin(it, "advance")
    await session.next_heartbeat()
    await session.open("advance", advance([step(1), step(2, DATA)], 0.1, wait=60))
    await session.until("progress", lambda: received(session), within=15)
    await session.until("the second value", lambda: received(session)[-1].percent == 2, within=2)
    last = as_step(received(session)[-1])
    must(last == step(2, DATA), f"the progress is {last}")


@check("progress")
async def report_has_the_last_progress(it: Case) -> None:
    """A report has the handler's last progress after a success, a failure or a stop, and none if there was none."""
    session = await begin(it, "advance")
    for last, outcome in ((step(100, DATA), "succeeded"), (step(0), "failed")):
        token = await session.open("advance", advance([step(1, "old"), last], fail=outcome == "failed"))
        report = await session.report(token, within=15)
        must_end(report, outcome)
        must(as_step(report.progress) == last, f"the report's progress is {as_step(report.progress)}; expected {last}")

    token = await session.open("advance", advance([step(7, DATA)], wait=60))
    await session.until("progress", lambda: any(entry.token == token for entry in received(session)), within=15)
    await session.stop(token, p.STOP_REASON_CANCELLED)
    report = await session.report(token, within=15)
    must_end(report, "cancelled")
    must(as_step(report.progress) == step(7, DATA), "the report omits progress that was already sent")

    report = await session.report(await session.open("advance", advance([])), within=15)
    must(not report.HasField("progress"), "the handler reported no progress, but the report has some")


@check("retry")
async def chosen_retry_delay_is_exact(it: Case) -> None:
    """A handler that chooses its retry delay fails with retry_after_ms and retry_exactly, also for a delay of 0."""
    session = await begin(it, "retry")
    for delay in (30_000, 0):
        report = await session.report(await session.open("retry", {"delay_ms": delay}), within=15)
        must_end(report, "failed")
        is_exact = not report.not_retryable and report.retry_exactly and report.HasField("retry_after_ms")
        must(is_exact and report.retry_after_ms == delay, f"for a delay of {delay} ms, the report is {report}")
    report = await session.report(await session.open("fail", {"error": "no"}), within=15)
    must(not report.retry_exactly, "an ordinary failure sets retry_exactly")
