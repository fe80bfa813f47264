"""Fingerprints, which keep a call from taking the entry of a call with another input."""

from dataclasses import replace

from ..case import Case, check
from ..fingerprints import STEP_TYPE, Opaque, of_number, of_state, of_task
from ..flow import DIVERGES, DUE_US, RUN, Operation, Replay, has_earlier_hash, replay_all
from ..held import STARTED
from ..journal import Child, Encodings, Entry, started
from .children import call, registered, reset, running, start, succeeded, undo
from .durable import NAP, awaits, despite, failure, finished, iteration, loop, pending, result, returns, sleep, step
from .maps import items, map_of
from .races import first, won_by
from .retries import timer

ONE: Child = {"type": "ship", "payload": 1}
TWO: Child = {"type": "ship", "payload": 2}
OTHER_TYPE: Child = {"type": "bill", "payload": 1}
ITEMS = Opaque("1 item")
MAP = Entry("map", "m", fingerprint=ITEMS, marker=ITEMS)
WITHOUT_ARGUMENTS = replace(result("a"), fingerprint=Opaque(None))


def pay(row: int) -> Operation:
    return step("a", input=row)


def paid(name: str, row: int) -> Entry:
    return replace(result(name), fingerprint=Opaque(row))


def any_input(operation: Operation) -> Operation:
    return {**operation, "any_input": True}


def of(task: Child, entry: Entry, opts_out: bool = False) -> Entry:
    """The entry with the task and its fingerprint."""
    return replace(entry, task=task, fingerprint=of_task(task, opts_out))


def started_at(state: int, entry: Entry) -> Entry:
    return replace(entry, fingerprint=of_state(state))


def earlier(number: int, entry: Entry, surroundings: int = 0) -> Entry:
    """The entry as release 0.4.0 wrote it for this input. Its TYPE could hash the call's surroundings."""
    return replace(entry, fingerprint=surroundings << 32 | of_number(number))


WRITTEN = [
    Replay(
        "steps",
        [pay(1), pay(2), pay(1), any_input(pay(1))],
        returns(1, 1, 1, 1),
        runs=["a"] * 4,
        writes=[paid("a", 1), paid("a#2", 2), paid("a#3", 1), replace(result("a#4"), fingerprint=0)],
    ),
    Replay("a step without arguments", [step("a")], returns(1), runs=["a"], writes=[WITHOUT_ARGUMENTS]),
    Replay(
        "tasks",
        [start("a", ONE), any_input(start("b", ONE)), undo("c", TWO), first({"a": ONE}, [])],
        awaits("r"),
        writes=[
            of(ONE, running("a")),
            of(ONE, running("b"), opts_out=True),
            of(TWO, registered("c")),
            [pending("first", "r"), of(ONE, running("r/a"))],
        ],
    ),
    Replay(
        "loops",
        [loop("l", 2), {**loop("k", 8), "from": 7}, any_input(loop("j", 1))],
        returns(2, 8, 1),
        writes=[
            started_at(0, iteration("l", 2, 1)),
            started_at(0, finished("l", 2)),
            started_at(7, finished("k", 8)),
            replace(finished("j", 1), fingerprint=0),
        ],
    ),
    Replay("a map", [map_of(1)], awaits("m"), writes=[[MAP, replace(items([0])[0], fingerprint=0)]]),
]

BOTH_PAID = [paid("a", 1), paid("a#2", 2)]
SHIPPED = of(ONE, succeeded("a"))
SHIPPED_ANY = of(ONE, succeeded("a"), opts_out=True)
RACE = [won_by("a"), of(ONE, succeeded("r/a")), of(ONE, succeeded("r/b"))]

COMPARED = [
    Replay("the same inputs", [pay(1), pay(2)], returns(1, 1), BOTH_PAID),
    Replay("a step with another input", despite(pay(2)), DIVERGES, [paid("a", 1)]),
    Replay("a step with a new argument", [pay(1)], DIVERGES, [WITHOUT_ARGUMENTS]),
    Replay("a failed step with another input", [pay(2)], DIVERGES, [replace(failure("a"), fingerprint=Opaque(1))]),
    Replay("another input in the second call", [pay(1), pay(3)], DIVERGES, BOTH_PAID),
    Replay("another input in an iteration", [loop("l", 1, pay(2))], DIVERGES, [paid("l/1/a", 1)]),
    # Only a reset child is written while entries are unread, so it shows which call has diverged.
    Replay("another input diverges at once", [pay(2), start("b")], DIVERGES, [paid("a", 1), reset("b")]),
    Replay(
        "a removed candidate makes the race diverge", [first({"a": ONE}, []), start("b")], DIVERGES, [*RACE, reset("b")]
    ),
    Replay("steps that opt out", [any_input(pay(3))] * 2, returns(1, 1), BOTH_PAID),
    Replay(
        "entries without fingerprints",
        [pay(1), pay(2), call("b")],
        returns(1, 1, 1),
        [result("a"), result("a#2"), succeeded("b")],
    ),
    Replay("a child with another payload", [call("a", TWO)], DIVERGES, [SHIPPED]),
    Replay("a child's entry without a type", [call("a", OTHER_TYPE)], returns(1), [earlier(1, succeeded("a"))]),
    Replay("a child of another type", [call("a", OTHER_TYPE)], DIVERGES, [SHIPPED]),
    Replay("a child that opts out", [any_input(call("a", OTHER_TYPE))], returns(1), [SHIPPED]),
    Replay("an entry that has opted out", [call("a", {"type": "bill", "payload": 2})], returns(1), [SHIPPED_ANY]),
    Replay(
        "a reset child is not compared",
        [call("a", OTHER_TYPE)],
        awaits("a"),
        [of(ONE, reset("a"))],
        writes=[of(OTHER_TYPE, running("a"))],
    ),
    Replay("an undo of another type", [undo("a", OTHER_TYPE)], DIVERGES, [of(ONE, registered("a"))]),
    Replay("an undo with another payload", [undo("a", TWO)], DIVERGES, [of(ONE, registered("a"))]),
    Replay("a loser with another payload", [first({"a": ONE, "b": TWO}, [])], DIVERGES, RACE),
    Replay("a loser of another type", [first({"a": ONE, "b": OTHER_TYPE}, [])], DIVERGES, RACE),
    Replay(
        "a running loop with another initial state", [loop("l", 9)], DIVERGES, [started_at(7, iteration("l", 2, 8))]
    ),
    Replay("a finished loop with another initial state", [loop("l", 1)], DIVERGES, [started_at(7, finished("l", 9))]),
    Replay(
        "a map with only the same fingerprint", [map_of(1)], returns([1]), [replace(MAP, marker=None), succeeded("m/0")]
    ),
    Replay(
        "a map with only the same value", [map_of(1)], returns([1]), [replace(MAP, fingerprint=1), succeeded("m/0")]
    ),
    Replay("a map with other items", [map_of(1, offset=1)], DIVERGES, [MAP, succeeded("m/0")]),
]

PAYING = started("a", Opaque(1))
RENAMED = {"changed": "v2", "then": [step("b")], "else": [pay(1)]}
KEPT_KEY = Entry("change", "a#key", b"1", fingerprint=Opaque(1))
# Workers of release 0.4.0 have caused these entries.
MAYBE_PAYING = replace(PAYING, name=f"{STARTED}#maybe")
TRIED = Entry("change", "a#tried")


def with_kept_key(title: str, row: int, kept: Entry, run: int) -> Replay:
    key = f"flow-task:{run}:a@{DUE_US}"
    written = replace(result("a", key), fingerprint=Opaque(row))
    return Replay(title, [{**pay(row), "key": True}], returns(key), [kept], ["a"], writes=[written])


def runs_again(title: str, row: int, entry: Entry) -> Replay:
    """The case in which the step `a` runs, and records its own fingerprint."""
    return Replay(title, [pay(row)], returns(1), [entry], ["a"], writes=[paid("a", row)])


RESUMED = [
    with_kept_key("a step keeps its key after a compensation", 1, KEPT_KEY, run=1),
    with_kept_key("a kept key goes to no other input", 2, KEPT_KEY, run=RUN),
    Replay(
        "a started step",
        [{**pay(1), "reads_key": True}, pay(2)],
        returns(1, 1),
        [PAYING],
        ["a"] * 2,
        writes=BOTH_PAID,
        starts=[PAYING],
    ),
    Replay("a started step with another input", despite(pay(2)), DIVERGES, [PAYING]),
    Replay(
        "a started step that opts out",
        [any_input(pay(2))],
        returns(1),
        [PAYING],
        ["a"],
        writes=[replace(result("a"), fingerprint=0)],
    ),
    Replay("a new step before a started one", [step("b"), pay(1)], DIVERGES, [PAYING]),
    Replay("a started step is renamed", despite(step("b", input=1)), DIVERGES, [PAYING]),
    Replay("a started step without a fingerprint is renamed", [step("b")], DIVERGES, [started("a")]),
    Replay("a started step is now a sleep", [sleep("a")], DIVERGES, [PAYING]),
    Replay("a return skips a started step", [], DIVERGES, [PAYING]),
    Replay("a suspension skips a started step", [sleep("nap")], DIVERGES, [NAP, PAYING]),
    Replay("a guard before a started step", [RENAMED], returns(False), [PAYING], ["a"], writes=[paid("a", 1)]),
    Replay("a started step waits for its next try", [pay(1)], awaits("a/retry-1"), [PAYING, timer(1)]),
    Replay("a started step has failed", [{**pay(1), "catch": True}], returns("caught"), [PAYING, failure("a")]),
    Replay(
        "a reset child is written before a started step",
        [start("b"), pay(1)],
        returns(None, 1),
        [reset("b"), PAYING],
        ["a"],
        writes=[running("b"), paid("a", 1)],
    ),
]


def of_release_0_4(compares_steps: bool) -> list[Replay]:
    """Cases for the journals of release 0.4.0. `compares_steps` is whether a step has an earlier hash."""
    old_step, old_start, old_key = earlier(1, result("a")), earlier(1, PAYING), earlier(1, KEPT_KEY)
    old_iteration = earlier(0, iteration("l", 2, 8), surroundings=5)
    other_inputs = [
        Replay("an old step with another input", [pay(2)], returns(1), [old_step]),
        runs_again("an old start with another input", 2, old_start),
        runs_again("a tried step with another input", 2, earlier(1, TRIED)),
    ]
    return [
        *(Replay(it.name, it.program, DIVERGES, it.journal) if compares_steps else it for it in other_inputs),
        with_kept_key("an old kept key with another input", 2, old_key, run=RUN if compares_steps else 1),
        with_kept_key("an old kept key", 1, old_key, run=1),
        Replay("old steps", [pay(1)] * 2, returns(1, 1), [old_step, earlier(1, result("a#2"), surroundings=5)]),
        runs_again("an old start", 1, earlier(1, MAYBE_PAYING, surroundings=5)),
        runs_again("a tried step", 1, earlier(1, TRIED)),
        Replay("a tried step is not unread", [], returns(), [earlier(1, TRIED)]),
        Replay(
            "a new start that an old worker has skipped", [pay(2)], DIVERGES, [replace(TRIED, fingerprint=Opaque(1))]
        ),
        Replay("an old start is unread", [step("b")], DIVERGES, [earlier(1, MAYBE_PAYING)]),
        Replay(
            "an old loop continues, and keeps its fingerprint",
            [loop("l", 9)],
            returns(9),
            [old_iteration],
            writes=[earlier(0, finished("l", 9), surroundings=5)],
        ),
        Replay(
            "an old loop whose TYPE is 65,535 by chance",
            [loop("l", 1)],
            returns(9),
            [earlier(0, finished("l", 9), surroundings=STEP_TYPE)],
        ),
        Replay("an old loop with another initial state", [loop("l", 1)], DIVERGES, [earlier(7, finished("l", 9))]),
    ]


@check("durable")
async def durable_call_with_another_input_diverges(it: Case) -> None:
    """Entries have fingerprints. Another input diverges, as does a skipped started step. Entries of 0.4.0 match."""
    encodings = Encodings()
    _, session = await it.begin("flow")
    await replay_all(it, session, WRITTEN, encodings)
    # A fingerprint must not depend on the process.
    await it.worker.kill()
    _, session = await it.begin("flow")
    await replay_all(it, session, COMPARED + RESUMED + of_release_0_4(await has_earlier_hash(it, session)), encodings)
