"""`should_yield`, with which the leader ends an attempt between two calls."""

from dataclasses import replace

from ..case import Case, check
from ..flow import DIVERGES, YIELDS, Replay, replay_all
from ..journal import started
from .children import call, registered, reset, running, start, undo
from .durable import GUARD, GUARDED, NAP, awaits, despite, finished, loop, result, returns, sleep, step
from .maps import MARKER, PAD_BYTES, large_items, map_of
from .races import race
from .retries import elapsed, failing, timer

ALWAYS = {sequence: {"should_yield": True} for sequence in range(1, 6)}

# Every answer in these cases has `should_yield`.
ASKED = [
    *[
        Replay(f"a yield before {op}", [undo("u"), GUARD, *despite(op)], YIELDS, writes=[registered("u")])
        for op in (step("a"), start("a"), call("a"), map_of(1), race())
    ],
    Replay(
        "an undo, a guard, a loop and a wait do not yield",
        [step("a"), undo("b"), GUARD, loop("l", 1), sleep("nap")],
        awaits("nap"),
        runs=["a"],
        writes=[result("a"), registered("b"), [GUARDED, finished("l", 1)], NAP],
    ),
    Replay("a function returns", [step("a")], returns(1), runs=["a"], writes=[result("a")]),
    Replay(
        "a step does not start, even if its start shares the write of a held result",
        [step("a"), *despite(step("b", reads_key=True))],
        YIELDS,
        runs=["a"],
        writes=[result("a")],
    ),
    Replay(
        "a step whose start has its own write runs",
        [step("a", reads_key=True), step("b")],
        YIELDS,
        runs=["a"],
        writes=[result("a")],
        start_answer=ALWAYS[1],
    ),
    Replay(
        "a step whose start follows only guards runs",
        [GUARD, step("a"), step("b")],
        YIELDS,
        runs=["a"],
        writes=[[GUARDED, started("a")], result("a")],
    ),
    Replay("a yield between tries", [failing(1)], YIELDS, settled=elapsed(1), runs=["a"], writes=[timer(1)]),
    Replay(
        "a map does not yield between its writes",
        [map_of(4, bytes=PAD_BYTES)],
        awaits("m"),
        writes=[[MARKER, *large_items(0, 1, 2)], large_items(3)],
    ),
    Replay(
        "a recorded step returns",
        [start("a"), step("b")],
        returns(None, 1),
        [reset("a"), result("b")],
        writes=[running("a")],
    ),
    Replay(
        "a yield before a reset child is no divergence",
        [start("a"), start("b"), step("c")],
        YIELDS,
        [reset("a"), reset("b"), result("c")],
        writes=[running("a")],
    ),
    Replay(
        "a divergence takes precedence",
        [start("a"), step("new")],
        DIVERGES,
        [reset("a"), result("b")],
        writes=[running("a")],
    ),
]

WITHDRAWN = Replay(
    "only the latest answer counts",
    [undo("u"), undo("a"), start("b")],
    returns(None, None, None),
    answers={1: ALWAYS[1]},
    writes=[registered("u"), registered("a"), running("b")],
)


@check("durable")
async def durable_attempt_yields_before_new_work(it: Case) -> None:
    """After an answer with should_yield, the attempt ends before its next step or child, and asks to run again."""
    _, session = await it.begin("flow")
    await replay_all(it, session, [WITHDRAWN, *(replace(case, answers=ALWAYS) for case in ASKED)])
