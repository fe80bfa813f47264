"""What a handler is given beside its payload, and what it says beside its result."""

import json

from .. import protocol as p
from ..case import Case, check, must, must_end

TELL = {"progress": 40, "note": "größer", "again_ms": 30_000}


@check("notes")
async def handler_is_given_and_hands_on(it: Case) -> None:
    """A handler receives its step, upstreams and saved data, and the report has its last save and again_after_ms."""
    _, session = await it.begin("given", "tell")
    assignment = session.assignment("given")
    assignment.step, assignment.saved = "load", b'{"page":7}'
    assignment.upstreams = b'{"a":{"status":"succeeded","execution":3,"output":"1"},"b":{"status":"skipped"}}'
    await session.say(open=p.SessionOpen(assignments=[assignment]))
    report = await session.report(assignment.token, within=15)
    must_end(report, "succeeded")
    wanted = {"step": "load", "saved": {"page": 7}, "upstreams": {"a": "succeeded", "b": "skipped"}}
    must(json.loads(report.output) == wanted, f"the handler saw {report.output!r}")

    report = await session.report(await session.open("tell", {**TELL, "saves": [1, 2], "seconds": 0}), within=15)
    must_end(report, "interrupted")
    must((report.again_after_ms, report.saved) == (30_000, b"2"), f"the report is {report}")

    at_once = {**TELL, "saves": [], "seconds": 0, "again_ms": 0}
    report = await session.report(await session.open("tell", at_once), within=15)
    must(report.HasField("again_after_ms"), "the report omits again_after_ms when the delay is 0")
    must(not report.HasField("saved"), "the handler saved nothing, but the report sets saved, erasing earlier data")


@check("notes")
async def saves_keep_their_pace(it: Case) -> None:
    """The worker sends at most one save per attempt every 10 s, and sends the newest one."""
    _, session = await it.begin("tell")
    await session.open("tell", {**TELL, "saves": list(range(400)), "seconds": 0.1})
    await session.until("two saves", lambda: len(session.heard("save")) >= 2, within=30)
    # The handler is the clock: a busy machine delays frames, and never makes it count faster.
    first, second = (int(save.data) for save in session.heard("save")[:2])
    must(second - first >= 40, f"save {second} was sent too soon after save {first} (the handler saves 10 per second)")


@check("notes")
async def new_leader_hears_progress_and_save(it: Case) -> None:
    """The worker sends unchanged progress and the newest save once per session, and again after each Welcome."""
    leader, session = await it.begin("tell")
    token = await session.open("tell", {**TELL, "saves": [7], "seconds": 60})
    for again in (False, True):
        if again:
            session.end()
            session = await leader.welcomed()
        await session.until("a save and progress", lambda: session.heard("save") and session.heard("progress"), 20)
        await session.next_heartbeat()
        await session.next_heartbeat()
        told = [(one.token, one.percent, one.note) for frame in session.heard("progress") for one in frame.attempts]
        must(told == [(token, 40, TELL["note"])], f"the reported progress is {told}")
        saves = [(save.token, save.data) for save in session.heard("save")]
        must(saves == [(token, b"7")], f"the saves are {saves}")
