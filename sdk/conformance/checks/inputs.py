"""Fingerprints, which keep a call from taking the entry of a call with another input."""

from dataclasses import replace

from ..case import Case, check
from ..fingerprints import Opaque, of_number, of_task
from ..flow import DIVERGES, DUE_US, RUN, Operation, Replay, replay_all
from ..journal import STARTED, Child, Encodings, Entry
from .children import call, registered, reset, running, start, succeeded, undo
from .durable import awaits, despite, finished, iteration, loop, pending, result, returns, sleep, step
from .maps import items, map_of
from .races import first, won_by

ONE: Child = {"type": "ship", "payload": 1}
TWO: Child = {"type": "ship", "payload": 2}
OTHER_TYPE: Child = {"type": "bill", "payload": 1}
ITEMS = Opaque("1 item")
MAP = Entry("map", "m", fingerprint=ITEMS, marker=ITEMS)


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
    return replace(entry, fingerprint=of_number(state))


WRITTEN = [
    Replay(
        "steps",
        [pay(1), pay(2), pay(1), any_input(pay(1))],
        returns(1, 1, 1, 1),
        runs=["a"] * 4,
        writes=[paid("a", 1), paid("a#2", 2), paid("a#3", 1), replace(result("a#4"), fingerprint=0)],
    ),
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
        "a loop",
        [loop("l", 2)],
        returns(2),
        writes=[started_at(0, iteration("l", 2, 1)), started_at(0, finished("l", 2))],
    ),
    Replay("a map", [map_of(1)], awaits("m"), writes=[[MAP, replace(items([0])[0], fingerprint=0)]]),
]

BOTH_PAID = [paid("a", 1), paid("a#2", 2)]
SHIPPED = of(ONE, succeeded("a"))
SHIPPED_ANY = of(ONE, succeeded("a"), opts_out=True)
RACE = [won_by("a"), of(ONE, succeeded("r/a")), of(ONE, succeeded("r/b"))]

COMPARED = [
    Replay("the same inputs", [pay(1), pay(2)], returns(1, 1), BOTH_PAID),
    Replay("a single step with another input", [pay(2)], returns(1), [paid("a", 1)], warns=True),
    Replay("a list that has shrunk", despite(pay(2), pay(3)), DIVERGES, [paid("a", 1)]),
    Replay("another input in the second call", [pay(1), pay(3)], DIVERGES, BOTH_PAID),
    # Only a reset child is written while entries are unread, so it shows which call has diverged.
    Replay("a second entry makes the first call diverge", [pay(2), start("b")], DIVERGES, [*BOTH_PAID, reset("b")]),
    Replay(
        "a removed candidate makes the race diverge", [first({"a": ONE}, []), start("b")], DIVERGES, [*RACE, reset("b")]
    ),
    Replay(
        "a later call of another kind",
        [pay(2), sleep("a")],
        returns(1, None),
        [paid("a", 1), Entry("timer", "a#2")],
        warns=True,
    ),
    Replay(
        "an earlier call of another kind",
        [sleep("a"), pay(2)],
        returns(None, 1),
        [Entry("timer", "a"), paid("a#2", 1)],
        warns=True,
    ),
    Replay(
        "a call in another iteration",
        [loop("l", 1, pay(2)), pay(2)],
        returns(1, 1),
        [paid("l/1/a", 1)],
        runs=["a"],
        writes=[finished("l", 1), paid("a", 2)],
        warns=True,
    ),
    Replay("steps that opt out", [any_input(pay(3))] * 2, returns(1, 1), BOTH_PAID),
    Replay(
        "entries without fingerprints",
        [pay(1), pay(2), call("b")],
        returns(1, 1, 1),
        [result("a"), result("a#2"), succeeded("b")],
    ),
    Replay("a single child with another payload", [call("a", TWO)], returns(1), [SHIPPED], warns=True),
    Replay("a repeated child with another payload", [call("a", TWO)] * 2, DIVERGES, [SHIPPED]),
    Replay("a child of another type", [call("a", OTHER_TYPE)], DIVERGES, [SHIPPED]),
    Replay("a child that opts out", [any_input(call("a", OTHER_TYPE))], returns(1), [SHIPPED]),
    Replay("an entry with only a type matches any payload", [call("a", TWO)], returns(1), [SHIPPED_ANY]),
    Replay("an entry with only another type", [call("a", OTHER_TYPE)], DIVERGES, [SHIPPED_ANY]),
    Replay(
        "a reset child is not compared",
        [call("a", OTHER_TYPE)],
        awaits("a"),
        [of(ONE, reset("a"))],
        writes=[of(OTHER_TYPE, running("a"))],
    ),
    Replay(
        "a single undo of another type", [undo("a", OTHER_TYPE)], returns(None), [of(ONE, registered("a"))], warns=True
    ),
    Replay("a repeated undo with another payload", [undo("a", TWO)] * 2, DIVERGES, [of(ONE, registered("a"))]),
    Replay("a single race with other payloads", [first({"a": TWO, "b": TWO}, [])], returns(["a", 1]), RACE, warns=True),
    Replay("a repeated race with another payload", [first({"a": ONE, "b": TWO}, [])] * 2, DIVERGES, RACE),
    Replay("a loser of another type", [first({"a": ONE, "b": OTHER_TYPE}, [])], DIVERGES, RACE),
    Replay(
        "a loop keeps its recorded fingerprint",
        [loop("l", 9)],
        returns(9),
        [started_at(7, iteration("l", 2, 8))],
        writes=[started_at(7, finished("l", 9))],
        warns=True,
    ),
    Replay(
        "a repeated loop with another initial state", [loop("l", 1)] * 2, DIVERGES, [started_at(7, finished("l", 9))]
    ),
    Replay(
        "a map with only the same fingerprint", [map_of(1)], returns([1]), [replace(MAP, marker=None), succeeded("m/0")]
    ),
    Replay(
        "a map with only the same value", [map_of(1)], returns([1]), [replace(MAP, fingerprint=1), succeeded("m/0")]
    ),
    Replay("a map with other items", [map_of(1, offset=1)], DIVERGES, [MAP, succeeded("m/0")]),
]

PAYING = Entry("change", STARTED, b"a", fingerprint=Opaque(1))
RENAMED = {"changed": "v2", "then": [step("b")], "else": [pay(1)]}
KEPT_KEY = Entry("change", "a#key", b"1", fingerprint=Opaque(1))


def with_kept_key(title: str, row: int, run: int) -> Replay:
    key = f"flow-task:{run}:a@{DUE_US}"
    written = replace(result("a", key), fingerprint=Opaque(row))
    return Replay(title, [{**pay(row), "key": True}], returns(key), [KEPT_KEY], ["a"], writes=[written])


RESUMED = [
    with_kept_key("a step keeps its key after a compensation", 1, run=1),
    with_kept_key("a kept key goes to no other input", 2, run=RUN),
    Replay(
        "a new step before a started one",
        [step("b"), pay(2), pay(3)],
        DIVERGES,
        [PAYING],
        ["b", "a"],
        writes=[result("b"), paid("a", 1)],
    ),
    Replay(
        "a step that was tried",
        [pay(1), pay(2)],
        DIVERGES,
        [paid("a", 1), replace(PAYING, name="a#2#tried", value=None)],
    ),
    Replay(
        "a started step",
        [{**pay(1), "reads_key": True}, pay(2)],
        returns(1, 1),
        [PAYING],
        ["a"] * 2,
        writes=BOTH_PAID,
        starts=[PAYING],
    ),
    Replay(
        "a started step keeps its first input", [pay(2)], returns(1), [PAYING], ["a"], writes=[paid("a", 1)], warns=True
    ),
    Replay("a list that has lost its started item", [pay(2), pay(3)], DIVERGES, [PAYING], ["a"], writes=[paid("a", 1)]),
    Replay(
        "a repeated, started step with another input",
        [pay(1), pay(2)],
        DIVERGES,
        [paid("a", 1), replace(PAYING, value=b"a#2")],
    ),
    Replay("a guard before a started step", [RENAMED], returns(False), [PAYING], ["a"], writes=[paid("a", 1)]),
    Replay(
        "a started step is renamed",
        [step("b")],
        returns(1),
        [PAYING],
        ["b"],
        writes=[result("b")],
        logs="`a` has started",
    ),
]


@check("durable")
async def durable_call_with_another_input_warns_or_diverges(it: Case) -> None:
    """Entries have fingerprints. Another input diverges if the call is repeated, and otherwise logs a warning."""
    encodings = Encodings()
    # Each list gets its own process, because a fingerprint must not depend on the process.
    for cases in (WRITTEN, COMPARED + RESUMED):
        await it.worker.kill()
        _, session = await it.begin("flow")
        await replay_all(it, session, cases, encodings)
