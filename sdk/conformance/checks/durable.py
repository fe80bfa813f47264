"""Durable functions: the rules in docs/internals/durable-functions.md, and those at JournalWrite."""

import asyncio
import signal
from dataclasses import replace
from typing import Any

from .. import protocol as p
from ..case import Case, check, must
from ..flow import DECLINED, DIVERGES, DUE_US, RUN, Attempt, Ending, Operation, Replay, replay_all
from ..journal import Entry, started
from ..subject import SLOTS

RESULT_BYTES_MAX = 4 << 20
LONGEST_NAME = "\u00e9" * 50
ELEVEN_YEARS_MS = 11 * 365 * 86_400_000
# How long a check waits to see that a worker does nothing.
QUIET_SECONDS = 0.4


def step(name: str, value: Any = 1, **options: Any) -> Operation:
    return {"step": name, "value": value, **options}


def sleep(name: str, ms: int = 60_000) -> Operation:
    return {"sleep": name, "ms": ms}


def event(name: str, **options: Any) -> Operation:
    return {"event": name, **options}


def loop(name: str, times: int, *body: Operation) -> Operation:
    return {"loop": name, "times": times, "body": body}


def nested(depth: int, inner: Operation) -> Operation:
    """`inner` inside `depth` loops with the longest name."""
    return loop(LONGEST_NAME, 1, nested(depth - 1, inner)) if depth else inner


def swallow(*body: Operation) -> Operation:
    return {"try": body, "finally": []}


def despite(*body: Operation) -> list[Operation]:
    """A program that catches the halt in `body`, and then tries to run steps and to write."""
    return [{"try": body, "finally": [step("cleanup")]}, step("later")]


def result(name: str, value: Any = 1) -> Entry:
    return Entry("step", name, value)


def failure(name: str) -> Entry:
    return Entry("step", name, DECLINED, "failed")


def pending(kind: str, name: str, after_ms: int | None = None) -> Entry:
    return Entry(kind, name, state="pending", after_ms=after_ms)


def iteration(name: str, number: int, state: int) -> Entry:
    return Entry("loop", f"{name}/{number}", state, forget=name)


def finished(name: str, value: int) -> Entry:
    return Entry("loop", name, value, forget=name)


def key(full_name: str) -> str:
    return f"flow-task:{RUN}:{full_name}@{DUE_US}"


def returns(*results: Any) -> Ending:
    return Ending("succeeded", list(results))


def awaits(name: str) -> Ending:
    return Ending("interrupted", awaits=(name,))


def fails_retryably(error: str) -> Ending:
    return Ending("failed", error=error)


def fails_permanently(error: str = "") -> Ending:
    return Ending("failed", error=error, not_retryable=True)


GUARD: Operation = {"changed": "v2"}
GUARDED = Entry("change", "v2#changed")
RAISE: Operation = {"raise": "out of paper"}
NAP = pending("timer", "nap", 60_000)
TIMED_OUT = Entry("event", "go", state="timed_out")
VALUE = {"text": 'caf\u00e9 "x"\n', "list": [1.5, None, True]}

STEPS = [
    Replay("no calls", [], returns()),
    Replay(
        "new steps run and are written",
        [step("a", VALUE), step("b", None)],
        returns(VALUE, None),
        runs=["a", "b"],
        writes=[result("a", VALUE), result("b", None)],
    ),
    Replay(
        "recorded steps do not run",
        [step("a"), step("b"), step("c")],
        returns(VALUE, None, 1),
        journal=[result("a", VALUE), result("b", None)],
        runs=["c"],
        writes=[result("c")],
    ),
    Replay(
        "recorded steps are matched by name, not by position",
        [step("b"), step("a")],
        returns(8, 7),
        journal=[result("a", 7), result("b", 8)],
    ),
    Replay(
        "a repeated name is numbered across kinds, and is part of the idempotency key",
        [step("poll"), sleep("poll"), step("poll", key=True), event("poll")],
        awaits("poll#4"),
        journal=[result("poll"), Entry("timer", "poll#2")],
        runs=["poll"],
        writes=[result("poll#3", key("poll#3")), pending("event", "poll#4")],
    ),
    Replay(
        "a caught permanent failure is written",
        [step("a", fail="permanent", catch=True), step("b")],
        returns("caught", 1),
        runs=["a", "b"],
        writes=[failure("a"), result("b")],
    ),
    Replay(
        "an uncaught permanent failure is written",
        [step("a", fail="permanent"), step("b")],
        fails_permanently(DECLINED),
        runs=["a"],
        writes=[failure("a")],
    ),
    Replay("a caught recorded failure", [step("a", catch=True)], returns("caught"), journal=[failure("a")]),
    Replay("an uncaught recorded failure", [step("a"), step("b")], fails_permanently(DECLINED), journal=[failure("a")]),
    Replay("an uncaught retryable failure", [step("a", fail="retryable")], fails_retryably(DECLINED), runs=["a"]),
    Replay(
        "a caught retryable failure still halts",
        despite(step("a", fail="retryable", catch=True), step("b")),
        fails_retryably(DECLINED),
        runs=["a"],
    ),
    Replay("an error outside a step", [step("a"), RAISE], fails_retryably("out of paper"), journal=[result("a")]),
]

WAITS = [
    # The cases after these find a free slot only if a suspension frees its slot.
    *[Replay("a new sleep suspends", [sleep("nap"), step("a")], awaits("nap"), writes=[NAP])] * SLOTS,
    Replay("a sleep of 0 ms", [sleep("nap", 0)], awaits("nap"), writes=[pending("timer", "nap", 0)]),
    Replay("a new event without a timeout", [event("go")], awaits("go"), writes=[pending("event", "go")]),
    Replay("a new event with a timeout", [event("go", ms=1500)], awaits("go"), writes=[pending("event", "go", 1500)]),
    Replay("a pending sleep is not written again", [sleep("nap")], awaits("nap"), journal=[NAP]),
    Replay(
        "settled waits return",
        [sleep("nap"), event("go")],
        returns(None, VALUE),
        journal=[Entry("timer", "nap"), Entry("event", "go", VALUE)],
    ),
    Replay(
        "an early event needs no suspension",
        [event("go"), step("a")],
        returns(VALUE, 1),
        settled=[Entry("event", "go", VALUE)],
        runs=["a"],
        writes=[pending("event", "go"), result("a")],
    ),
    Replay("a caught timeout", [event("go", ms=1500, catch=True)], returns("timed out"), journal=[TIMED_OUT]),
    Replay("an uncaught timeout", [event("go", ms=1500), step("a")], fails_permanently(), journal=[TIMED_OUT]),
    Replay("steps after a caught suspension", despite(sleep("nap")), awaits("nap"), writes=[NAP]),
    Replay(
        "other calls after a caught suspension",
        [swallow(sleep("nap")), swallow(GUARD), swallow(loop("l", 1)), {"try": [], "finally": [event("go")]}],
        awaits("nap"),
        journal=[NAP],
    ),
    Replay("a return after a caught suspension", [swallow(sleep("nap"))], awaits("nap"), journal=[NAP]),
    Replay("an error after a caught suspension", [swallow(sleep("nap")), RAISE], awaits("nap"), journal=[NAP]),
]

LOOPS = [
    Replay(
        "each iteration counts names from 1, and ends with one write",
        [step("a"), loop("l", 2, step("a"), step("a")), step("a")],
        returns(1, 2, 1),
        journal=[result("a"), result("l/1/a")],
        runs=["a"] * 4,
        writes=[
            result("l/1/a#2"),
            iteration("l", 2, 1),
            result("l/2/a"),
            result("l/2/a#2"),
            finished("l", 2),
            result("a#2"),
        ],
    ),
    Replay(
        "a loop resumes with its recorded iteration, state and entries",
        [loop("l", 6, step("a"), step("b"))],
        returns(6),
        journal=[iteration("l", 12, 5), result("l/12/a")],
        runs=["b"],
        writes=[result("l/12/b"), finished("l", 6)],
    ),
    Replay("a finished loop does not run", [loop("l", 2, step("a"))], returns(9), journal=[finished("l", 9)]),
    Replay(
        "names and idempotency keys in nested and repeated loops",
        [loop("l", 1), loop("l", 2, loop("in", 1), loop("in", 1, step("a", key=True)))],
        returns(1, 2),
        journal=[finished("l", 1), iteration("l#2", 2, 1)],
        runs=["a"],
        writes=[
            finished("l#2/2/in", 1),
            result("l#2/2/in#2/1/a", key("l#2/2/in#2/1/a")),
            finished("l#2/2/in#2", 1),
            finished("l#2", 2),
        ],
    ),
    Replay(
        "an inner loop resumes in the first iteration of the outer loop",
        [loop("l", 2, loop("in", 5, sleep("nap")))],
        awaits("l/1/in/4/nap"),
        journal=[iteration("l/1/in", 3, 2), Entry("timer", "l/1/in/3/nap")],
        writes=[iteration("l/1/in", 4, 3), pending("timer", "l/1/in/4/nap", 60_000)],
    ),
    Replay(
        "an error leaves a loop and its names without a write",
        [swallow(loop("l", 2, step("a"))), step("a")],
        returns(None, 1),
        journal=[failure("l/1/a")],
        runs=["a"],
        writes=[result("a")],
    ),
    Replay(
        "an iteration does not end after a caught suspension",
        [loop("l", 2, swallow(sleep("nap")))],
        awaits("l/1/nap"),
        journal=[pending("timer", "l/1/nap")],
    ),
]

CODE_CHANGES = [
    Replay("a new step before an unread entry", [step("new"), step("a")], DIVERGES, journal=[result("a")]),
    Replay("a new wait before an unread entry", [sleep("nap"), step("a")], DIVERGES, journal=[result("a")]),
    Replay("a step that was a sleep", [step("a")], DIVERGES, journal=[Entry("timer", "a")]),
    Replay("an event that was a sleep", [event("nap")], DIVERGES, journal=[NAP]),
    Replay("a loop that was a step", [loop("a", 1, step("b"))], DIVERGES, journal=[result("a")]),
    Replay("a return with an unread entry", [step("a")], DIVERGES, journal=[result("a"), result("b")]),
    Replay("an error with an unread entry", [RAISE], DIVERGES, journal=[result("a")]),
    Replay("a pending wait with an unread entry", [sleep("nap")], DIVERGES, journal=[NAP, result("a")]),
    Replay("the end of an iteration with an unread entry", [loop("l", 2)], DIVERGES, journal=[result("l/1/a")]),
    Replay("a caught divergence", despite(swallow(step("new")), step("a")), DIVERGES, journal=[result("a")]),
    Replay(
        "a divergence names the call, and then up to 3 unread entries, first those of its kind",
        [step("renamed")],
        replace(DIVERGES, names=("renamed", "x-step", "y-step", "-timer"), omits=("c-timer",)),
        journal=[result("x-step"), result("y-step"), *(Entry("timer", f"{letter}-timer") for letter in "abc")],
    ),
    Replay(
        "a divergence names the started step first",
        [sleep("renamed")],
        replace(DIVERGES, names=("renamed", "z-started", "x-timer", "y-timer"), omits=("a-step",)),
        journal=[result("a-step"), Entry("timer", "x-timer"), Entry("timer", "y-timer"), started("z-started")],
    ),
    Replay("a guard before an unread entry is false", [GUARD, step("a")], returns(False, 1), journal=[result("a")]),
    Replay(
        "a recorded guard is true",
        [GUARD, step("a")],
        returns(True, 1),
        journal=[GUARDED, result("a")],
    ),
    Replay("a guard renumbers no step", [GUARD, step("v2")], returns(True, 1), journal=[GUARDED, result("v2")]),
    Replay(
        "a dropped guard is not unread",
        [GUARD, step("a")],
        returns(True, 1),
        journal=[Entry("change", "v1#changed")],
        runs=["a"],
        writes=[[GUARDED, started("a")], result("a")],
    ),
]

# A JSON string has 2 quotes.
LARGEST = "x" * (RESULT_BYTES_MAX - 2)

ERRORS = [
    Replay("overlapping steps", despite({"overlap": [step("a"), step("b")]}), fails_permanently(), may_run="a"),
    Replay("a step inside a step", despite(step("a", inner=step("b"))), fails_permanently(), may_run="a"),
    Replay("a caught sleep inside a step", [step("a", inner=swallow(sleep("nap")))], fails_permanently(), may_run="a"),
    Replay("an empty name", despite(step("")), fails_permanently()),
    *[
        Replay(f"the empty name in {call}", [call], fails_permanently())
        for call in (sleep(""), event(""), loop("", 1), {"changed": ""})
    ],
    Replay("a name of 100 bytes", [step(LONGEST_NAME)], returns(1), journal=[result(LONGEST_NAME)]),
    Replay("a full name of more than 512 bytes", [nested(5, sleep("nap"))], fails_permanently()),
    Replay("a sleep of 11 years", despite(sleep("nap", ELEVEN_YEARS_MS)), fails_permanently()),
    Replay(
        "a result of 4 MiB",
        [swallow(step("a", bytes=len(LARGEST)))],
        returns(None),
        runs=["a"],
        writes=[result("a", LARGEST)],
    ),
    Replay("a journal of more than 4 MiB", [swallow(step("a"))], returns(None), journal=[result("a", LARGEST)]),
    Replay("a result of more than 4 MiB", despite(step("a", bytes=len(LARGEST) + 1)), fails_permanently(), runs=["a"]),
    Replay(
        "a step's write is refused permanently",
        despite(step("a")),
        fails_permanently("the journal is full"),
        refusal={"error": "the journal is full", "not_retryable": True},
        runs=["a"],
        writes=[result("a")],
    ),
    Replay(
        "a wait's write is refused retryably",
        despite(sleep("nap")),
        fails_retryably("no memory is left"),
        refusal={"error": "no memory is left"},
        writes=[NAP],
    ),
]

# The last step of each case must wait for the answer to its start.
STARTS = [
    Replay(
        "a step that reads its key",
        [step("a"), step("b", reads_key=True)],
        returns(1, 1),
        runs=["a", "b"],
        writes=[result("a"), result("b")],
    ),
    Replay(
        "a step after a guard",
        [GUARD, step("b")],
        returns(True, 1),
        runs=["b"],
        writes=[[GUARDED, started("b")], result("b")],
    ),
]


@check("durable")
async def durable_steps_and_loops_are_recorded_and_replayed(it: Case) -> None:
    """The Hello sets durable. New steps and iterations are written under their full names; recorded ones do not run."""
    _, session = await it.begin("flow")
    must(session.hello.durable, "the Hello lists flow, but does not set durable")
    await replay_all(it, session, STEPS + LOOPS)


@check("durable")
async def durable_wait_suspends_its_attempt(it: Case) -> None:
    """A pending wait ends the attempt with awaits and frees its slot, whatever the function does next."""
    _, session = await it.begin("flow")
    await replay_all(it, session, WAITS)


@check("durable")
async def durable_code_change_diverges_unless_it_is_guarded(it: Case) -> None:
    """Code that does not match its journal runs nothing and is reported as diverged. `changed` guards a change."""
    _, session = await it.begin("flow")
    await replay_all(it, session, CODE_CHANGES)


@check("durable")
async def durable_misuse_and_refused_writes_fail_the_attempt(it: Case) -> None:
    """Overlapping calls, exceeded limits, a missing journal and refused writes fail the attempt, even if caught."""
    _, session = await it.begin("flow")
    # Only an SDK, which offers fail_for_good, knows whether a handler is a durable function.
    is_sdk = "fail_for_good" in session.hello.kinds
    ends = Ending("failed", error="durable", not_retryable=True if is_sdk else None)
    await replay_all(it, session, [*ERRORS, Replay("an assignment without a journal", [step("a")], ends, journal=None)])
    if is_sdk:
        plain = session.assignment("echo", 1)
        plain.journal.SetInParent()
        await session.say(open=p.SessionOpen(assignments=[plain]))
        report = await session.report(plain.token)
        is_refused = report.outcome == p.ATTEMPT_OUTCOME_FAILED and report.not_retryable
        must(is_refused, "a plain function got an assignment with a journal, and did not fail permanently")


@check("durable")
async def durable_assignment_below_level_4_fails_retryably(it: Case) -> None:
    """Without `stores_error_class`, a durable assignment runs nothing, writes nothing and fails retryably."""
    _, session = await it.begin("flow")
    attempt = Attempt(it, session, Replay("a cluster below level 4", [step("a")], Ending("failed", is_refusal=True)))
    attempt.assignment.stores_error_class = False
    await attempt.open()
    await attempt.serve()
    attempt.verify()
    must(attempt.token not in session.writes, "the worker has recorded the start of a step")


@check("durable")
async def durable_function_continues_only_after_its_write_is_answered(it: Case) -> None:
    """A step runs only after the answers to the previous result and its start. A write is resent after a Welcome."""
    leader, first = await it.begin("flow")
    case = Replay("three steps", [step("a"), step("b"), step("c")], returns(1, 1, 1))
    kept, lost = Attempt(it, first, case), Attempt(it, first, case)
    for attempt in (kept, lost):
        await attempt.open()
        await attempt.write_of("a")
    starting = [Attempt(it, first, case) for case in STARTS]
    for attempt in starting:
        await attempt.open()
        await attempt.start_of("b")
    write = await kept.write_of("a")
    await first.answer(kept.token, write.sequence + 1)
    await first.answer(first.assignment("flow").token, write.sequence)
    await asyncio.sleep(QUIET_SECONDS)
    kept.must_have_run(["a"], "after answers with another sequence number or token")
    for attempt in starting:
        attempt.must_have_run(attempt.case.runs[:-1], f"before the start of {attempt.case.name} is answered")
        await attempt.serve()
        attempt.verify()

    unanswered = await kept.write_of("b")
    for stale in range(write.sequence, unanswered.sequence):
        await first.answer(kept.token, stale)
        await first.answer(kept.token, stale, error="a stale refusal")
    await asyncio.sleep(QUIET_SECONDS)
    kept.must_have_run(["a", "b"], "after repeated answers to the previous write")
    must(not first.reports.keys() & {kept.token, lost.token}, "an attempt was reported while its write was unanswered")

    first.end()
    second = kept.session = await leader.session()
    await second.welcome(without={lost.token})
    await kept.write_of("b")
    must(second.writes[kept.token] == [unanswered], "the writes after the Welcome differ from the unanswered write")
    await kept.serve()
    case.ends.verify(await second.report(kept.token))
    kept.must_have_run(["a", "b", "c"], "after the reconnection")
    lost.must_have_run(["a"], "in the attempt whose write was never answered")


@check("durable")
async def durable_attempt_ends_while_its_write_is_in_flight(it: Case) -> None:
    """A Stop ends an attempt that waits for an answer, and it runs nothing more. A drain keeps awaits."""
    _, session = await it.begin("flow")
    case = Replay("a stop", despite(step("a")), Ending("cancelled"), runs=["a"], writes=[result("a")])
    cancelled = Attempt(it, session, case)
    timed_out = Attempt(it, session, replace(case, ends=Ending("timed_out")))
    drained = Attempt(it, session, Replay("a drain", [sleep("nap")], awaits("nap"), writes=[NAP]))
    for attempt, name in ((cancelled, "a"), (timed_out, "a"), (drained, "nap")):
        await attempt.open()
        await attempt.write_of(name)
    await session.stop(cancelled.token, p.STOP_REASON_CANCELLED)
    await session.stop(timed_out.token, p.STOP_REASON_TIMED_OUT)
    for attempt in (cancelled, timed_out):
        await session.report(attempt.token, within=8)
        await session.answer(attempt.token, attempt.writes[0].sequence)

    it.worker.signal(signal.SIGTERM)
    await session.until("Draining", lambda: session.heard("draining"))
    await drained.serve()
    for attempt in (cancelled, timed_out, drained):
        attempt.verify()
