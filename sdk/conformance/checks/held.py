"""Held entries: a guard waits for the next write, and a step's result may wait for the start of the next step."""

from dataclasses import replace

from ..case import Case, check
from ..flow import DECLINED, Operation, Replay, replay_all
from ..held import HELD_RESULT_BYTES_MAX
from ..journal import Entry, started
from .children import CHILD_ID, join, registered, running, start, undo
from .durable import (
    GUARD,
    GUARDED,
    NAP,
    RAISE,
    awaits,
    despite,
    fails_permanently,
    fails_retryably,
    failure,
    finished,
    loop,
    result,
    returns,
    sleep,
    step,
    swallow,
)
from .maps import MARKER, items, map_of
from .races import race, undecided

GUARDS_MAX = 100
FIRST_GUARD: Operation = {"changed": "v1"}
FIRST_GUARDED = Entry("change", "v1#changed")
FULL = {"error": "the journal is full", "not_retryable": True}
KEYED = step("b", reads_key=True)
# A JSON string has 2 quotes, so this is 1 byte too large.
NOT_HELD = "x" * (HELD_RESULT_BYTES_MAX - 1)

GUARDS = [
    Replay("a return drops a guard", [GUARD], returns(True)),
    Replay("an error drops a guard", [GUARD, RAISE], fails_retryably("out of paper")),
    Replay("a suspension without a write drops a guard", [start("a"), GUARD, join("a")], awaits("a"), [running("a")]),
    Replay(
        "guards are written in order, before a step that then fails",
        [FIRST_GUARD, GUARD, step("a", fail="retryable")],
        fails_retryably(DECLINED),
        runs=["a"],
        writes=[[FIRST_GUARDED, GUARDED, started("a")]],
    ),
    Replay(
        "a step does not run if the write of its guard is refused",
        [GUARD, *despite(step("a"))],
        fails_permanently("the journal is full"),
        refusal=FULL,
        writes=[[GUARDED, started("a")]],
    ),
    Replay(
        "a guard is written once",
        [GUARD, undo("a"), sleep("nap")],
        awaits("nap"),
        writes=[[GUARDED, registered("a")], NAP],
    ),
    Replay(
        "a child after a guard has its id",
        [GUARD, start("a"), {"id": "a"}],
        returns(True, None, CHILD_ID),
        answers={1: {"child_number": 7}},
        writes=[[GUARDED, running("a")]],
    ),
    Replay("a race after a guard", [GUARD, race()], awaits("r"), writes=[[GUARDED, *undecided()]]),
    Replay("a map after a guard", [GUARD, map_of(2)], awaits("m"), writes=[[GUARDED, MARKER, *items(range(2))]]),
    Replay(
        "a guard counts toward the entries of a map's first write",
        [GUARD, map_of(1_000)],
        awaits("m"),
        writes=[[GUARDED, MARKER, *items(range(998))], items(range(998, 1_000))],
    ),
    Replay(
        "the end of an iteration drops only the guards inside it",
        [FIRST_GUARD, loop("l", 1, GUARD), sleep("nap")],
        awaits("nap"),
        writes=[[FIRST_GUARDED, finished("l", 1)], NAP],
    ),
    Replay(
        "a guard in an iteration that an error has left stays held",
        [swallow(loop("l", 1, GUARD, RAISE)), loop("l", 1)],
        returns(None, 1),
        writes=[[Entry("change", "l/1/v2#changed"), finished("l#2", 1)]],
    ),
]

MANY_GUARDS = Replay(
    "the 100th guard is written at once",
    [{"changed": f"v{number}"} for number in range(GUARDS_MAX + 1)],
    returns(*[True] * (GUARDS_MAX + 1)),
    writes=[[Entry("change", f"v{number}#changed") for number in range(GUARDS_MAX)]],
)

RESULTS = [
    *[
        Replay(f"a result is written before {name}", [step("a"), op], ends, runs=["a"], writes=[result("a")])
        for name, op, ends in (
            ("an error", RAISE, fails_retryably("out of paper")),
            ("a misuse", step(""), fails_permanently()),
            ("a guard that is dropped", GUARD, returns(1, True)),
        )
    ],
    Replay(
        "a result is written before a suspension without a write",
        [start("c"), step("a"), join("c")],
        awaits("c"),
        [running("c")],
        ["a"],
        writes=[result("a")],
    ),
    Replay(
        "a result is written before a step that halts",
        [step("a"), step("b", fail="retryable")],
        fails_retryably(DECLINED),
        runs=["a", "b"],
        writes=[result("a")],
    ),
    Replay(
        "a refused result decides the report, although the function has returned",
        [step("a")],
        fails_permanently("the journal is full"),
        refusal=FULL,
        runs=["a"],
        writes=[result("a")],
    ),
    Replay(
        "a step does not run if its start is refused",
        despite(KEYED),
        fails_permanently("the journal is full"),
        start_answer=FULL,
    ),
    Replay(
        "a result and a guard have separate writes",
        [step("a"), GUARD, KEYED],
        returns(1, True, 1),
        runs=["a", "b"],
        writes=[result("a"), [GUARDED, started("b")], result("b")],
    ),
    Replay(
        "a failure and a large result are not held",
        [step("a", fail="permanent", catch=True), step("c", bytes=len(NOT_HELD), reads_key=True), KEYED],
        returns("caught", NOT_HELD, 1),
        runs=["a", "c", "b"],
        writes=[failure("a"), result("c", NOT_HELD), result("b")],
        starts=[started("c"), started("b")],
    ),
]

BELOW_LEVEL_5 = [
    Replay("a guard is written at once", [GUARD], returns(True), writes=[GUARDED]),
    Replay(
        "each entry has its own write",
        [GUARD, step("a"), KEYED, FIRST_GUARD, map_of(1)],
        awaits("m"),
        runs=["a", "b"],
        writes=[GUARDED, result("a"), result("b"), FIRST_GUARDED, [MARKER, *items([0])]],
        starts=[started("b")],
    ),
]


@check("durable")
async def durable_held_entries_join_the_next_write(it: Case) -> None:
    """A guard is written only with the next entry, and no result is lost. Below feature level 5, nothing is held."""
    _, session = await it.begin("flow")
    unheld = [replace(case, accepts_held_entries=False) for case in BELOW_LEVEL_5]
    # A worker without fail_for_good starts a process for each call, so 100 guards would take it too long.
    many = [MANY_GUARDS] if "fail_for_good" in session.hello.kinds else []
    await replay_all(it, session, GUARDS + many + RESULTS + unheld)
