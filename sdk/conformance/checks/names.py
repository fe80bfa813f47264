"""Names that must be escaped, and guards whose name is used more than once."""

from hashlib import sha256

from ..case import Case, check
from ..flow import Replay, replay_all
from ..journal import Entry, started
from .children import SHIP, running, succeeded
from .durable import (
    GUARD,
    NAP,
    RAISE,
    awaits,
    event,
    fails_permanently,
    finished,
    iteration,
    key,
    loop,
    pending,
    result,
    returns,
    sleep,
    step,
    swallow,
)
from .races import first, won_by


def shortened(name: str, start: str) -> tuple[str, str]:
    return name, f"{start}~{sha256(name.encode()).hexdigest()[:16]}"


ESCAPED = dict(
    [
        ("50%", "50%"),
        ("50%/a#2", "50%25%2Fa%232"),
        ("\t\x7f\x85\u00e9\u200b", "%09%7F%C2%85\u00e9\u200b"),
        ("x" * 97 + "/", "x" * 97 + "%2F"),
        shortened("x" * 98 + "/", "x" * 83),
        shortened("%" + "x" * 100, "%25" + "x" * 80),
        shortened("/" * 34, "%2F" * 27 + "%2"),
        shortened("\U0001f600" * 75, "\U0001f600" * 20),
    ]
)

NAMES = [
    Replay(
        "names are escaped and shortened",
        [step(name) for name in ESCAPED],
        returns(*[1] * len(ESCAPED)),
        runs=list(ESCAPED),
        writes=[result(name) for name in ESCAPED.values()],
    ),
    Replay(
        "uses are counted by the escaped name, which is in the idempotency key",
        [step("a%2Fb"), step("a/b", key=True)],
        returns(1, key("a%2Fb#2")),
        journal=[result("a%2Fb")],
        runs=["a/b"],
        writes=[result("a%2Fb#2", key("a%2Fb#2"))],
    ),
    Replay(
        "a loop, a guard and an event",
        [loop("l/", 1, {"changed": "v#"}, event("e/"))],
        awaits("l%2F/1/e%2F"),
        writes=[[Entry("change", "l%2F/1/v%23#changed"), pending("event", "l%2F/1/e%2F")]],
    ),
    Replay(
        "the keys of a race",
        [first({"a/b": SHIP}, ["go#2"])],
        awaits("r"),
        writes=[[pending("first", "r"), running("r/a%2Fb"), pending("event", "r/go%232")]],
    ),
    Replay(
        "a race returns the key as it was given",
        [first({"a/b": SHIP}, [])],
        returns(["a/b", 1]),
        [won_by("a%2Fb"), succeeded("r/a%2Fb")],
    ),
    Replay("keys that are equal once they are escaped", [first({}, ["a/b", "a%2Fb"])], fails_permanently()),
]

TWICE = [GUARD, step("a"), GUARD]

GUARDS = [
    Replay("a guard stays false", TWICE, returns(False, 1, False), [result("a")]),
    Replay(
        "a recorded guard overrides its previous use",
        [*TWICE, GUARD, sleep("nap")],
        awaits("nap"),
        [result("a"), Entry("change", "v2#changed#2")],
        writes=[[Entry("change", "v2#changed#3"), NAP]],
    ),
    Replay(
        "another guard is independent",
        [{"changed": "v1"}, step("a"), GUARD],
        returns(False, 1, True),
        [result("a")],
    ),
    Replay(
        "a guard stays false inside a later loop",
        [GUARD, step("a"), loop("l", 2, {**GUARD, "then": [step("new")]})],
        returns(False, 1, 2),
        [result("a")],
        writes=[iteration("l", 2, 1), finished("l", 2)],
    ),
    Replay(
        "a use in an iteration that has ended does not count",
        [loop("l", 2, *TWICE)],
        returns(2),
        [result("l/1/a")],
        runs=["a"],
        writes=[
            iteration("l", 2, 1),
            [Entry("change", "l/2/v2#changed"), started("l/2/a")],
            result("l/2/a"),
            finished("l", 2),
        ],
    ),
    Replay(
        "a use in an iteration that an error has left counts",
        [swallow(loop("l", 1, GUARD, step("a"), RAISE)), GUARD],
        returns(None, False),
        [result("l/1/a")],
    ),
]


@check("durable")
async def durable_names_are_escaped_and_guards_keep_their_answer(it: Case) -> None:
    """Any name that is not empty works. A guard that was false stays false wherever a replay would see that use."""
    _, session = await it.begin("flow")
    await replay_all(it, session, NAMES + GUARDS)
