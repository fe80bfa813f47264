"""The small calls of durable functions: `release`, `now`, `uuid`, a child's id, the replay flag and a retry's keys."""

import json
import time
from dataclasses import replace
from uuid import UUID

from ..case import Case, check, must, must_end
from ..flow import DIVERGES, DUE_US, Attempt, Operation, Replay, replay_all
from ..journal import Entry
from ..leader import Session
from .children import CHILD_ID, registered, reset, running, start, undo
from .durable import GUARD, GUARDED, finished, loop, result, returns, step

RELEASE: Operation = {"release": "a"}
RELEASED = Entry("change", "a#released")
REPLAYING: Operation = {"replaying": True}
NOW: Operation = {"now": True}
NEW_UUID: Operation = {"uuid": True}
ASK_ID: list[Operation] = [start("a"), {"id": "a"}]
A_UUID = "0b0e7d9c-5a53-4f0e-9d55-3f1c2a7b8e64"
FIRST_KEY = f"flow-task:1:a@{DUE_US}"
RECORDED_ID = Replay("a recorded child's id", ASK_ID, returns(None, CHILD_ID), [replace(running("a"), child_number=7)])

CASES = [
    Replay(
        "a release is written once, and renumbers no call",
        [undo("a"), RELEASE, undo("a"), RELEASE],
        returns(*[None] * 4),
        [registered("a"), RELEASED],
        writes=[registered("a#2"), Entry("change", "a#released#2")],
    ),
    Replay(
        "a release has a full name",
        [loop("l", 1, {"release": "a/b"})],
        returns(1),
        writes=[Entry("change", "l/1/a%2Fb#released"), finished("l", 1)],
    ),
    Replay("a new release before an unread entry", [RELEASE, step("b")], DIVERGES, [result("b")]),
    Replay("a guard before a recorded release is false", [GUARD, RELEASE], returns(False, None), [RELEASED]),
    Replay("a release is removed from the code", [step("b")], DIVERGES, [RELEASED]),
    Replay(
        "a replay ends with the last entry that is not a guard",
        [REPLAYING, step("a"), REPLAYING],
        returns(True, 1, False),
        [result("a"), GUARDED],
    ),
    RECORDED_ID,
    *[
        Replay(name, ASK_ID, returns(None, CHILD_ID), journal, answers={1: {"child_number": 7}}, writes=[running("a")])
        for name, journal in (("a new child's id", []), ("a reset child's id", [replace(reset("a"), child_number=3)]))
    ],
    Replay("a child without a number has no id", ASK_ID, returns(None, None), [running("a")]),
    Replay(
        "a recorded time and UUID",
        [NOW, NEW_UUID],
        returns(1_700_000_000_123, A_UUID),
        [result("now", 1_700_000_000_123), result("uuid", A_UUID)],
    ),
    Replay(
        "a retry keeps its idempotency keys",
        [step("a", key=True)],
        returns(FIRST_KEY),
        key_run=1,
        runs=["a"],
        writes=[result("a", FIRST_KEY)],
    ),
]


async def verify_new_values(it: Case, session: Session) -> None:
    attempt = Attempt(it, session, Replay("new values", [NOW, NEW_UUID, NEW_UUID], returns()))
    await attempt.open()
    await attempt.serve()
    must_end(report := await session.report(attempt.token), "succeeded")
    now, one, other = values = json.loads(report.output)
    must(isinstance(now, int) and abs(now / 1000 - time.time()) < 60, f"now is {now}; expected Unix milliseconds")
    must(str(UUID(one)) == one != other, f"the UUIDs are {one} and {other}; expected 2 different ones in lowercase")
    writes = [
        Entry("step", name, value, fingerprint=0) for name, value in zip(("now", "uuid", "uuid#2"), values, strict=True)
    ]
    attempt.case = replace(attempt.case, ends=returns(*values), writes=writes)
    attempt.verify()


@check("durable")
async def durable_release_ids_and_clock_follow_the_journal(it: Case) -> None:
    """`release`, `now` and `uuid` are recorded. Child ids, the replay flag and a retry's keys come from the journal."""
    _, session = await it.begin("flow")
    must(session.hello.reads_key_run, "the Hello does not set reads_key_run")
    await replay_all(it, session, CASES)
    await verify_new_values(it, session)
    # The id of a grandchild starts with that of the root task, not with its parent's.
    nested = Attempt(it, session, RECORDED_ID)
    nested.assignment.task_id += "~child.2"
    await nested.open()
    await nested.serve()
    nested.verify()
