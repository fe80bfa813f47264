"""Single children and compensations of durable functions: `start`, `join`, `call` and `undo`."""

from typing import Any

from ..case import Case, check
from ..flow import DECLINED, Ending, Operation, Replay, replay_all
from ..journal import Child, Entry
from .durable import (
    DIVERGES,
    NAP,
    VALUE,
    awaits,
    despite,
    fails_permanently,
    failure,
    finished,
    iteration,
    loop,
    result,
    returns,
    sleep,
    step,
    swallow,
)

SHIP: Child = {"type": "ship", "payload": VALUE}
BILL: Child = {"type": "bill", "payload": {"cents": 5}, "queue": "billing"}
CHILD_ID = "flow-task~child.7"
JOURNAL_FULL = Ending("failed", prefix="JOURNAL_FULL: ", not_retryable=True)


def call(name: str, task: Child = SHIP, **options: Any) -> Operation:
    return {"call": name, "task": task, **options}


def start(name: str, task: Child = SHIP) -> Operation:
    return {"start": name, "task": task}


def join(name: str, **options: Any) -> Operation:
    return {"join": name, **options}


def undo(name: str, task: Child = BILL) -> Operation:
    return {"undo": name, "task": task}


def running(name: str, task: Child = SHIP) -> Entry:
    """A pending child, in a journal or in a write."""
    return Entry("child", name, state="pending", task=task)


def succeeded(name: str, value: Any = 1) -> Entry:
    return Entry("child", name, value)


def failed(name: str, error: str = DECLINED) -> Entry:
    return Entry("child", name, f"{CHILD_ID}\n{error}", "failed")


def cancelled(name: str) -> Entry:
    return Entry("child", name, f"{CHILD_ID}\n".encode(), "cancelled")


def oversized(name: str) -> Entry:
    return Entry("child", name, state="oversized")


def reset(name: str) -> Entry:
    return Entry("child", name, state="reset")


def registered(name: str, task: Child = BILL) -> Entry:
    return Entry("undo", name, task=task)


CALLS = [
    Replay("a new call writes its task and suspends", despite(call("a")), awaits("a"), writes=[running("a")]),
    Replay(
        "a call has a queue, and awaits its full name",
        [loop("l", 1, step("a"), call("a", BILL))],
        awaits("l/1/a#2"),
        journal=[result("l/1/a")],
        writes=[running("l/1/a#2", BILL)],
    ),
    Replay("a pending child is not written again", [call("a")], awaits("a"), journal=[running("a")]),
    Replay(
        "results return",
        [call("a"), call("b")],
        returns(VALUE, None),
        journal=[succeeded("a", VALUE), succeeded("b", None)],
    ),
    Replay(
        "failed and cancelled children can be caught, also if their values are cut short",
        [call(name, catch=True) for name in "abcd"],
        returns(*["caught"] * 4),
        # The value of `c` ends in the middle of a character.
        journal=[
            failed("a"),
            cancelled("b"),
            Entry("child", "c", b"id\n\xc3", "failed"),
            Entry("child", "d", b"", "failed"),
        ],
    ),
    Replay("an uncaught failure", [call("a"), step("b")], fails_permanently(DECLINED), journal=[failed("a")]),
    Replay("an uncaught cancellation", [call("a"), step("b")], fails_permanently(), journal=[cancelled("a")]),
    Replay("an oversized child halts", despite(call("a", catch=True)), JOURNAL_FULL, journal=[oversized("a")]),
    Replay("a call that was a step", [call("a")], DIVERGES, journal=[result("a")]),
    Replay("a new call before an unread entry", [call("new"), step("a")], DIVERGES, journal=[result("a")]),
    Replay("a pending child with an unread entry", [call("a")], DIVERGES, journal=[running("a"), result("b")]),
    Replay("a return with an unread child", [], DIVERGES, journal=[running("a")]),
    Replay("an empty name", despite(call("")), fails_permanently()),
    Replay("a child inside a step", [step("a", inner=swallow(start("b")))], fails_permanently(), may_run="a"),
    Replay(
        "no task is written after a caught suspension",
        [swallow(sleep("nap")), swallow(start("a")), {"try": [], "finally": [undo("b")]}],
        awaits("nap"),
        journal=[NAP],
    ),
    Replay(
        "a child's write is refused",
        despite(call("a", catch=True)),
        fails_permanently("too deep"),
        refusal={"error": "too deep", "not_retryable": True},
        writes=[running("a")],
    ),
    Replay(
        "a child that the access token denies diverges",
        despite(call("a", catch=True)),
        DIVERGES,
        refusal={"error": "the token lacks --children", "not_retryable": True, "diverged": True},
        writes=[running("a")],
    ),
]

BOTH = [start("a"), start("b", BILL)]

HANDLES = [
    Replay(
        "started children do not suspend until a join",
        [*BOTH, step("c"), join("b"), join("a")],
        awaits("b"),
        runs=["c"],
        writes=[running("a"), running("b", BILL), result("c")],
    ),
    Replay(
        "a join awaits only its own child",
        [*BOTH, join("a"), join("b")],
        awaits("b"),
        journal=[succeeded("a"), running("b")],
    ),
    Replay(
        "joins work in any order, repeatedly, and use no name",
        [*BOTH, join("b"), join("a"), join("b"), step("a")],
        returns(None, None, 8, 7, 8, 1),
        journal=[succeeded("a", 7), succeeded("b", 8), result("a#2")],
    ),
    Replay("a join catches a failure", [start("a"), join("a", catch=True)], returns(None, "caught"), [failed("a")]),
    Replay(
        "children that are never joined do not affect the result",
        [start(name) for name in "abcd"],
        returns(*[None] * 4),
        journal=[failed("a"), oversized("b"), running("c")],
        writes=[running("d")],
    ),
    Replay(
        "a reset child is written again while entries are unread",
        [start("a", BILL), step("b"), join("a")],
        awaits("a"),
        journal=[reset("a"), result("b")],
        writes=[running("a", BILL)],
    ),
    Replay("a step that was a reset child", [step("a")], DIVERGES, journal=[reset("a")]),
]

COMPENSATIONS = [
    Replay(
        "an undo is written once",
        [undo("a"), undo("a"), step("b")],
        returns(None, None, 1),
        journal=[registered("a")],
        runs=["b"],
        writes=[registered("a#2"), result("b")],
    ),
    Replay(
        "each iteration registers its own undo, and does not wait for it",
        [loop("l", 2, undo("a"))],
        returns(2),
        writes=[registered("l/1/a"), iteration("l", 2, 1), registered("l/2/a"), finished("l", 2)],
    ),
    Replay("a new undo before an unread entry", [undo("new"), step("a")], DIVERGES, journal=[result("a")]),
    Replay("an undo that was a child", [undo("a")], DIVERGES, journal=[succeeded("a")]),
    Replay("a return with an unread undo", [], DIVERGES, journal=[registered("a")]),
]

ITERATIONS = [
    Replay(
        "an iteration waits for a new child", despite(loop("l", 2, start("a"))), awaits("l"), writes=[running("l/1/a")]
    ),
    Replay(
        "the last iteration of an inner loop waits for a recorded child",
        [loop("l", 1, loop("in", 1, start("a")))],
        awaits("l/1/in"),
        journal=[running("l/1/in/1/a")],
    ),
    Replay(
        "an iteration forgets its settled children",
        [loop("l", 2, start("a"), start("b"))],
        awaits("l"),
        journal=[succeeded("l/1/a"), failed("l/1/b")],
        writes=[iteration("l", 2, 1), running("l/2/a"), running("l/2/b")],
    ),
    Replay(
        "an iteration waits for the child of an inner loop that an error has left",
        [loop("l", 1, swallow(loop("in", 1, start("a"), step("b"))))],
        awaits("l"),
        journal=[running("l/1/in/1/a"), failure("l/1/in/1/b")],
    ),
    Replay(
        "an iteration neither waits for outer children nor invalidates their handles",
        [start("late"), start("a"), loop("l", 2, join("a")), join("a")],
        returns(None, None, 2, 7),
        journal=[running("late"), succeeded("a", 7)],
        writes=[iteration("l", 2, 1), finished("l", 2)],
    ),
    Replay(
        "a handle is invalid after its iteration",
        [loop("l", 1, start("a")), *despite(join("a", catch=True))],
        fails_permanently(),
        journal=[succeeded("l/1/a")],
        writes=[finished("l", 1)],
    ),
]


@check("durable")
async def durable_call_writes_a_child_and_returns_its_outcome(it: Case) -> None:
    """`call` writes a child with its task once, suspends while it is pending, and then returns or raises."""
    _, session = await it.begin("flow")
    await replay_all(it, session, CALLS)


@check("durable")
async def durable_start_and_undo_continue_without_waiting(it: Case) -> None:
    """`start` and `undo` write their tasks once and continue. Only `join` waits. A reset child is written again."""
    _, session = await it.begin("flow")
    await replay_all(it, session, HANDLES + COMPENSATIONS)


@check("durable")
async def durable_iteration_ends_after_its_children(it: Case) -> None:
    """An iteration with a pending child suspends instead of forgetting it. Its handles are invalid afterwards."""
    _, session = await it.begin("flow")
    await replay_all(it, session, ITERATIONS)
