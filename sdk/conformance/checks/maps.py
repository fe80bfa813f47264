"""The `map` call of durable functions."""

import asyncio
from collections.abc import Iterable
from typing import Any

from ..case import Case, check, must
from ..flow import Attempt, Operation, Replay, replay_all
from ..journal import Entry
from ..leader import Session
from .children import JOURNAL_FULL, cancelled, failed, oversized, running, succeeded
from .durable import DIVERGES, QUIET_SECONDS, awaits, despite, fails_permanently, loop, result, returns, step

ITEMS_MAX = 100_000
PAYLOAD_BYTES_MAX = 1 << 20
# The third payload of this size makes a write reach 1 MiB.
PAD_BYTES = 400_000
MARKER = Entry("map", "m")
# With this many items, `m/10` sorts before `m/2`.
COUNT = 12


def map_of(count: int, **options: Any) -> Operation:
    return {"map": "m", "type": "ship", "count": count, **options}


def items(indexes: Iterable[int], name: str = "m", **more: str) -> list[Entry]:
    """Pending items, whose payloads have the fields in `more`."""
    return [running(f"{name}/{index}", {"type": "ship", "payload": {"item": index, **more}}) for index in indexes]


def large_items(*indexes: int) -> list[Entry]:
    return items(indexes, pad="x" * PAD_BYTES)


async def recorded_marker(it: Case, session: Session, count: int) -> Entry:
    """Runs a new map, and returns its entry with the worker's own fingerprint."""
    ends = awaits("m") if count else returns([])
    attempt = Attempt(it, session, Replay("a new map", [map_of(count)], ends, writes=[[MARKER, *items(range(count))]]))
    await attempt.open()
    await attempt.serve()
    attempt.verify()
    return Entry("map", "m", attempt.writes[0].entries[0].value)


NEW_MAPS = [
    Replay(
        "a map has a full name",
        despite(loop("l", 1, step("m"), map_of(2))),
        awaits("l/1/m#2"),
        journal=[result("l/1/m")],
        writes=[[Entry("map", "l/1/m#2"), *items(range(2), "l/1/m#2")]],
    ),
    Replay(
        "an empty map does not suspend",
        [map_of(0), step("a")],
        returns([], 1),
        runs=["a"],
        writes=[MARKER, result("a")],
    ),
    Replay(
        "a write ends once it reaches 1 MiB",
        [map_of(7, bytes=PAD_BYTES)],
        awaits("m"),
        writes=[[MARKER, *large_items(0, 1, 2)], large_items(3, 4, 5), large_items(6)],
    ),
    Replay(
        "a refused write ends the map",
        despite(map_of(4, bytes=PAD_BYTES, catch=True)),
        fails_permanently("the journal is full"),
        refusal={"error": "the journal is full", "not_retryable": True},
        writes=[[MARKER, *large_items(0, 1, 2)]],
    ),
    Replay("too many items", despite(map_of(ITEMS_MAX + 1)), fails_permanently()),
    Replay("a payload of more than 1 MiB", despite(map_of(1, bytes=PAYLOAD_BYTES_MAX)), fails_permanently()),
    Replay("a new map before an unread entry", [map_of(1), step("a")], DIVERGES, journal=[result("a")]),
    Replay("a map that was a step", [map_of(1)], DIVERGES, journal=[result("m")]),
]


def recorded_maps(marker: Entry, empty_marker: Entry) -> list[Replay]:
    """Cases for journals that have the marker of a map of `COUNT` items, or of none."""
    results = [{"label": index} for index in range(COUNT)]
    done = [succeeded(f"m/{index}", value) for index, value in enumerate(results)]
    plain, catching = [map_of(COUNT)], [map_of(COUNT, catch=True)]

    def done_except(*others: Entry) -> list[Entry]:
        return [marker, *{entry.name: entry for entry in (*done, *others)}.values()]

    return [
        Replay("results are in the order of the items", plain, returns(results), done_except()),
        Replay("a recorded empty map", [map_of(0)], returns([]), [empty_marker]),
        Replay("a half-started map", plain, awaits("m"), [marker, *done[:5]], writes=[items(range(5, COUNT))]),
        Replay(
            "only missing items are written",
            plain,
            awaits("m"),
            journal=[marker, done[0], *items([2]), *done[4:10], done[11]],
            writes=[items([1, 3, 10])],
        ),
        Replay("a half-started map with an unread entry", plain, DIVERGES, [marker, *done[:5], result("a")]),
        Replay("a pending map with an unread entry", plain, DIVERGES, done_except(*items([3]), result("a"))),
        Replay(
            "a failure or an oversized item does not end a pending map",
            catching,
            awaits("m"),
            done_except(failed("m/0"), oversized("m/1"), *items([11])),
        ),
        Replay(
            "the failure of the first item is raised",
            plain,
            fails_permanently("out of boxes"),
            done_except(failed("m/2", "out of boxes"), failed("m/10")),
        ),
        Replay(
            "a caught failure leaves no item unread",
            [*catching, step("a")],
            returns("caught", 1),
            done_except(cancelled("m/1")),
            runs=["a"],
            writes=[result("a")],
        ),
        Replay("an oversized item halts", despite(*catching), JOURNAL_FULL, done_except(oversized("m/4"))),
        Replay("other payloads", despite(map_of(COUNT, offset=1)), DIVERGES, done_except()),
        Replay("more items", [map_of(COUNT + 1)], DIVERGES, done_except()),
        Replay("fewer items in a half-started map", [map_of(5)], DIVERGES, [marker, *done[:5]]),
        Replay("items in a map that was empty", plain, DIVERGES, [empty_marker]),
        Replay("another type", despite(map_of(COUNT, type="post")), DIVERGES, done_except()),
    ]


@check("durable")
async def durable_map_is_written_within_its_limits(it: Case) -> None:
    """A new map writes its marker and then its items in order, in writes of about 1 MiB. An invalid one writes none."""
    _, session = await it.begin("flow")
    await replay_all(it, session, NEW_MAPS)


@check("durable")
async def durable_map_sends_one_batch_at_a_time(it: Case) -> None:
    """A map's write has up to 1,000 entries, follows the previous answer, and is resent unchanged after a Welcome."""
    leader, first = await it.begin("flow")
    batches = [[MARKER, *items(range(999))], items(range(999, 1_999)), items([1_999])]
    attempt = Attempt(it, first, Replay("3 batches", [map_of(2_000)], awaits("m"), writes=batches))
    await attempt.open()
    unanswered = await first.write(attempt.token, 1)
    await asyncio.sleep(QUIET_SECONDS)
    must(len(attempt.writes) == 1 and not first.reports, "the map continued before its first write was answered")

    first.end()
    attempt.session = await leader.welcomed()
    await attempt.serve()
    attempt.verify()
    must(attempt.writes[0] == unanswered, "the write after the Welcome differs from the unanswered write")


@check("durable")
async def durable_map_resumes_in_another_process(it: Case) -> None:
    """A recorded map writes only its missing items, returns once none is pending, and diverges on other input."""
    _, session = await it.begin("flow")
    cases = recorded_maps(await recorded_marker(it, session, COUNT), await recorded_marker(it, session, 0))
    # A fingerprint must not depend on the process, as a randomly seeded hash does.
    await it.worker.kill()
    _, session = await it.begin("flow")
    await replay_all(it, session, cases)
