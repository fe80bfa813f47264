"""Children, races and compensations of durable functions on a real scheduler, whose clock is simulated."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import Executor
from contextlib import suppress
from dataclasses import dataclass
from datetime import date, datetime, timezone
from typing import Any

import pytest

import dtask
from dtask.task import Ending
from dtask.testing import Scheduler
from dtask.v1 import types_pb2 as t
from dtask.v1 import worker_pb2 as w

Program = Callable[[dtask.Flow], Awaitable[Any]]
Start = Callable[..., dtask.Submitted[Any]]

app = dtask.App(exact_values=True, on_failure="alert")
programs: dict[str, Program] = {}
ran: list[str] = []
broken: set[str] = set()
"""`work` fails for these names."""


@dataclass
class Label:
    item: int
    day: date


DAY = date(2026, 2, 1)


@app.durable
async def interpret(flow: dtask.Flow, program: str) -> Any:
    return await programs[program](flow)


@app.task(name="a label", tags={"team": "post"})
def ship(item: int) -> Label:
    return Label(item, DAY)


@app.task(retries=1)
async def work(name: str) -> str:
    ran.append(name)
    if name in broken:
        raise ValueError(f"no {name}")
    return name


@app.durable
async def slow(flow: dtask.Flow, name: str, wait: str = "1h") -> str:
    await flow.sleep("wait", wait)
    await flow.step("note", ran.append, name)
    return name


@app.durable
async def recurse(flow: dtask.Flow) -> None:
    ran.append(flow.context.task_id)
    await flow.call("deeper", recurse.call())


@app.task
def alert(outcome: dtask.Outcome) -> None:
    pass


@app.task(on_finish=alert)
def hooked() -> None:
    pass


@app.task
def members() -> dict[str, set[str]]:
    return {"team": {"ada", "grace"}}


@app.durable
async def invite(flow: dtask.Flow, names: set[str]) -> None:
    ran.extend(names)


@pytest.fixture(scope="module")
def scheduler() -> Iterator[Scheduler]:
    with Scheduler(clock=datetime(2026, 1, 1, tzinfo=timezone.utc)) as scheduler, scheduler.working(app):
        yield scheduler


@pytest.fixture(scope="module")
def client(scheduler: Scheduler) -> Iterator[dtask.Client]:
    with dtask.Client(scheduler.address) as client:
        yield client


@pytest.fixture
def start(scheduler: Scheduler, client: dtask.Client) -> Start:
    """Submits a program, and returns after a simulated minute, which covers the retries of its children."""
    ran.clear()
    broken.clear()

    def submit(program: Program, **options: Any) -> dtask.Submitted[Any]:
        id = f"program-{len(programs)}"
        programs[id] = program
        job = client.submit(interpret.call(id), id=id, **options)
        scheduler.skip("1m")
        return job

    return submit


def child(client: dtask.Client, job: dtask.Submitted[Any], name: str) -> dtask.Task:
    return client.get(next(it.child_id for it in client.journal(job.id) if it.name == name and it.child_id))


def test_children_return_typed_results_and_keep_their_options(start: Start, client: dtask.Client) -> None:
    results = []

    async def program(flow: dtask.Flow) -> None:
        early = await flow.start("early", ship.options(queue="bulk", priority=9).call(1))
        labels = await flow.map("all", (ship.options(key=str(it % 2)).call(it) for it in range(3)))
        one, none = await flow.call("one", ship.call(2)), await flow.map("none", [])
        results.append([await flow.join(early), await flow.join(early), one, labels, none])

    job = start(program)
    job.result(30)
    assert results == [[Label(1, DAY), Label(1, DAY), Label(2, DAY), [Label(it, DAY) for it in range(3)], []]]
    early = child(client, job, "early").message
    assert (early.queue, early.priority, early.tags["team"], early.on_failure) == ("bulk", 9, "post", "")
    assert [child(client, job, f"all/{it}").message.key for it in range(3)] == ["0", "1", "0"]


def test_failed_child_raises_the_error_of_its_result(start: Start, client: dtask.Client) -> None:
    caught = []

    async def program(flow: dtask.Flow) -> None:
        try:
            await flow.call("a", work.call("a"))
        except dtask.TaskFailed as error:
            caught.append(error)
            raise

    broken.add("a")
    job = start(program)
    with pytest.raises(dtask.TaskFailed, match="ValueError: no a"):
        job.result(30)
    with pytest.raises(dtask.TaskFailed) as direct:
        client.result(child(client, job, "a").id)
    assert [(type(it), str(it), it.exception) for it in caught] == [(dtask.TaskFailed, str(direct.value), "ValueError")]
    assert ran == ["a", "a"]


def test_cancelled_child_can_be_caught(start: Start, client: dtask.Client) -> None:
    async def program(flow: dtask.Flow) -> str:
        try:
            return await flow.call("a", slow.call("a"))
        except dtask.TaskCancelled as error:
            return error.reason

    job = start(program)
    client.cancel(child(client, job, "a").id)
    assert job.result(30) == "CANCELLED"


def test_map_waits_for_all_children_and_raises_the_first_failure(
    start: Start, scheduler: Scheduler, client: dtask.Client
) -> None:
    broken.update("ab")
    job = start(lambda flow: flow.map("all", [slow.call("late"), work.call("a"), work.call("b")]))
    assert client.get(job.id).message.wait.code == t.WAIT_CODE_CHILDREN
    scheduler.skip("2h")
    with pytest.raises(dtask.TaskFailed, match="no a"):
        job.result(30)
    assert ran[-1] == "late"


@pytest.mark.parametrize("other", [slow.call("b"), work.call("a")], ids=["payload", "type"])
def test_map_with_other_items_diverges(
    start: Start, scheduler: Scheduler, client: dtask.Client, other: dtask.Call[str]
) -> None:
    items = [slow.call("a")]
    job = start(lambda flow: flow.map("all", items))
    items[0] = other
    scheduler.skip("1h")
    assert client.get(job.id).message.wait.code == t.WAIT_CODE_DIVERGED
    items[0] = slow.options(priority=9).call("a")
    scheduler.skip("5m")
    assert job.result(30) == ["a"]


def test_options_that_change_between_calls_reach_each_child(start: Start, client: dtask.Client) -> None:
    def calls() -> Iterator[dtask.Call[Label]]:
        tags = {}
        for zone in "ab":
            tags["zone"] = zone
            yield ship.options(tags=tags).call(1)

    async def program(flow: dtask.Flow) -> None:
        for call in calls():
            await flow.start("one", call)
        await flow.map("all", calls())

    job = start(program)
    job.result(30)
    assert [child(client, job, it).message.tags["zone"] for it in ("one", "one#2", "all/0", "all/1")] == [*"abab"]


@pytest.mark.parametrize(
    "program",
    [
        lambda flow: flow.call("a", members.call()),
        lambda flow: flow.map("a", [members.call()]),
        lambda flow: flow.first("a", tasks={"b": members.call()}),
        lambda flow: flow.first("a", events={"go": frozenset[str]}),
        lambda flow: flow.event("go", type=set[str]),
    ],
)
def test_recorded_value_cannot_arrive_as_a_set(
    start: Start, scheduler: Scheduler, client: dtask.Client, program: Program
) -> None:
    job = start(program)
    job.send("go", ["ada", "grace"])
    scheduler.skip("1s")
    task = client.get(job.id)
    client.cancel(job.id)
    assert task.message.wait.code == t.WAIT_CODE_DIVERGED
    assert any("contains a set" in it.error for it in client.journal(job.id))


def test_argument_cannot_arrive_as_a_set(start: Start) -> None:
    with pytest.raises(dtask.TaskFailed, match="names: it contains a set"):
        start(lambda flow: flow.call("a", invite.options(retries=0).call({"ada"}))).result(30)
    assert ran == []


def test_first_returns_the_winner_and_cancels_the_others(
    start: Start, scheduler: Scheduler, client: dtask.Client
) -> None:
    async def program(flow: dtask.Flow) -> None:
        loser = {"slow": slow.call("loser", "1d")}
        assert await flow.first("task", tasks={**loser, "ship": ship.call(1)}) == ("ship", Label(1, DAY))
        for _ in ("waits", "is buffered"):
            assert await flow.first("event", tasks=loser, events={"go": date, "stop": None}) == ("go", DAY)
        with pytest.raises(dtask.TaskFailed, match="no a"):
            await flow.first("failure", tasks={**loser, "a": work.call("a")})
        await flow.first("never", tasks=loser, events=["go"], timeout="1h")

    broken.add("a")
    job = start(program)
    client.pause(job.id)
    assert [job.send("go", DAY, type=date) for _ in range(2)] == ["delivered", "buffered"]
    client.resume(job.id)
    scheduler.skip("2d")
    with pytest.raises(dtask.TaskFailed, match="timed out waiting for the first candidate of `never`"):
        job.result(30)
    assert "loser" not in ran and child(client, job, "task/slow").status == "cancelled"


def test_run_and_iteration_end_after_their_children(start: Start, scheduler: Scheduler, client: dtask.Client) -> None:
    async def program(flow: dtask.Flow) -> str:
        async def body(flow: dtask.Flow, number: int) -> int | dtask.Done[None]:
            await flow.map("now", [work.call(f"start {number}")])
            await flow.start("late", slow.call(f"end {number}"))
            return number + 1 if number < 2 else flow.done()

        await flow.loop("twice", 1, body)
        await flow.start("unjoined", work.call("a"))
        await flow.start("last", slow.call("last", "1d"))
        return "returned"

    broken.add("a")
    job = start(program)
    scheduler.skip("3h")
    assert (ran, client.get(job.id).status) == (["start 1", "end 1", "start 2", "end 2", "a", "a"], "waiting")
    scheduler.skip("1d")
    assert (job.result(30), ran[-1]) == ("returned", "last")


def test_parent_does_not_block_a_child_with_its_key(start: Start) -> None:
    assert start(lambda flow: flow.call("a", work.options(key="k").call("a")), key="k").result(30) == "a"


def test_children_of_a_paused_run_continue(start: Start, scheduler: Scheduler, client: dtask.Client) -> None:
    job = start(lambda flow: flow.call("a", slow.call("a")))
    client.pause(job.id)
    scheduler.skip("2h")
    assert (ran, client.get(job.id).status) == (["a"], "waiting")
    client.resume(job.id)
    assert job.result(30) == "a"


def test_recursion_ends_after_8_levels(start: Start) -> None:
    with pytest.raises(dtask.TaskFailed, match="8"):
        start(lambda flow: flow.call("deeper", recurse.call())).result(30)
    assert len(set(ran)) == 8


@pytest.mark.parametrize("end", ["success", "failure", "cancel", "deadline"])
def test_compensations_run_newest_first_after_the_children_are_cancelled(
    start: Start, scheduler: Scheduler, client: dtask.Client, end: str
) -> None:
    async def program(flow: dtask.Flow) -> None:
        await flow.undo("first", work.call("undo 1"))
        await flow.undo("second", slow.call("undo 2", "2d"))
        await flow.start("child", slow.call("child", "1d"))
        if await flow.event("end") == "failure":
            raise dtask.Fail("declined")

    job = start(program, deadline="1h" if end == "deadline" else None)
    if end == "cancel":
        client.cancel(job.id)
    elif end != "deadline":
        job.send("end", end)
    scheduler.skip("3d")
    status = {"success": "succeeded", "cancel": "cancelled"}.get(end, "failed")
    assert (client.get(job.id).status, ran) == (status, ["child"] if end == "success" else ["undo 2", "undo 1"])


def test_failed_compensation_is_named_and_its_retry_needs_all_steps(
    start: Start, scheduler: Scheduler, client: dtask.Client
) -> None:
    async def program(flow: dtask.Flow) -> None:
        await flow.undo("release", work.call("release"))
        await flow.undo("refund", work.call("refund"))
        await flow.step("charge", ran.append, "charge")
        await flow.call("ship", work.options(retries=0).call("ship"))

    broken.update(("ship", "refund"))
    job = start(program)
    with pytest.raises(dtask.TaskFailed, match="compensation failed: refund.*no ship"):
        job.result(30)
    broken.clear()
    with pytest.raises(dtask.Invalid, match="`refund` has failed"):
        client.retry(job.id)
    client.retry(job.id, all_steps=True)
    client.result(job.id, 30)
    assert ran == ["charge", "ship", "refund", "refund", "release", "charge", "ship"]


def test_retry_runs_only_the_last_failures_and_the_cancelled_children(
    start: Start, scheduler: Scheduler, client: dtask.Client
) -> None:
    once = work.options(retries=0)

    async def program(flow: dtask.Flow) -> list[str]:
        late = await flow.start("late", slow.call("late"))
        with suppress(dtask.TaskFailed):
            await flow.call("caught", once.call("caught"))
        return [*await flow.map("all", [once.call(it) for it in "abc"]), await flow.join(late)]

    broken.update(("caught", "b"))
    job = start(program)
    with pytest.raises(dtask.TaskFailed, match="no b"):
        job.result(30)
    ran.clear()
    broken.clear()
    with pytest.raises(dtask.Invalid, match="the child `all/1`"):
        client.retry(job.id)
    client.retry(job.id, from_step="/failed")
    scheduler.skip("2h")
    assert (client.result(job.id, 30), ran) == (["a", "b", "c", "late"], ["b", "late"])


def test_released_compensation_does_not_run_and_a_child_has_an_id(start: Start, client: dtask.Client) -> None:
    ids = set()

    async def program(flow: dtask.Flow) -> None:
        for name in ("kept", "released"):
            await flow.undo("undo/it", work.call(name))
        await flow.release("undo/it")
        child = await flow.start("child", work.call("child"))
        ids.add(child.id)
        await flow.join(child)
        raise dtask.Fail((await flow.first("end", events=["a/b#c"]))[0])

    job = start(program)
    job.send("a/b#c")
    with pytest.raises(dtask.TaskFailed, match="a/b#c"):
        job.result(30)
    assert ran == ["child", "kept"]
    assert ids == {it.child_id for it in client.journal(job.id) if it.name == "child" and it.child_id}


async def joins_after_the_iteration(flow: dtask.Flow) -> None:
    handles = []

    async def body(flow: dtask.Flow, _: int) -> dtask.Done[None]:
        handles.append(await flow.start("a", ship.call(1)))
        return flow.done()

    await flow.options(any_input=True).loop("once", 0, body)
    await flow.join(handles[0])


@pytest.mark.parametrize(
    ("program", "error"),
    [
        (lambda flow: flow.call("a", ship), r"`a` needs a call, not TaskFunction; pass function.call\("),
        (lambda flow: flow.undo("a", dtask.steps(dtask.step("b", work.call("b")))), "`a` is a workflow"),
        (lambda flow: flow.call("a", hooked.call()), r"options\(on_finish=False\)"),
        (lambda flow: flow.call("a", ship.options(delay="1m").call(1)), r"cannot have `delay`"),
        (lambda flow: flow.call("a", ship.options(priority=77).call(1)), "priority"),
        (lambda flow: flow.join("a"), "join needs a handle, not str"),
        (joins_after_the_iteration, "the handle of `once/1/a` is invalid"),
        (lambda flow: flow.map("a", ship.call(1)), "the map `a` needs a list of calls"),
        (lambda flow: flow.map("a", itertools.repeat(ship.call(1))), "more than 100000 items"),
        (lambda flow: flow.map("a", [work.call("a"), work.call("x" * 2**20)]), "arguments of `a/1` have"),
        (lambda flow: flow.first("a"), "the race `a` has 0 candidates"),
        (lambda flow: flow.first("a", tasks={"b": ship.call(1)}, events=["b"]), "two candidates with the key `b`"),
        (lambda flow: flow.first("a", tasks=[ship.call(1)]), "needs a dict of calls"),
    ],
)
def test_misuse_fails_without_a_retry(start: Start, client: dtask.Client, program: Program, error: str) -> None:
    job = start(program)
    with pytest.raises(dtask.TaskFailed, match=error):
        job.result(30)
    assert ran == [] and client.get(job.id).last_run.attempts <= 2


def test_large_map_lets_other_coroutines_run() -> None:
    count, journal, made, gaps = 20_000, [], [], []

    async def commit(write: w.JournalWrite) -> w.JournalWritten:
        assert len(write.entries) <= 1_000 and len(write.tasks) == 1
        journal.extend(write.entries)
        return w.JournalWritten()

    def calls() -> Iterator[dtask.Call[int]]:
        for number in range(count):
            made.append(number)
            yield dtask.Call("add", b"%d" % number, reader=lambda it: made.append(it) or it)

    async def attempt() -> Ending:
        context = dtask.Context.of(w.AttemptAssignment(payload=interpret.call("large").payload), 0, print)
        interpret.signature.attach(context, w.RunJournal(entries=journal), commit, Executor())
        running = asyncio.create_task(interpret.signature.await_(context))
        while not running.done():
            before = len(made)
            await asyncio.sleep(0)
            gaps.append(len(made) - before)
        return running.result()

    programs["large"] = lambda flow: flow.map("all", calls())
    assert asyncio.run(attempt()).awaits == "all"
    for entry in journal:
        entry.state = w.ENTRY_STATE_SUCCEEDED
    assert dtask.values.from_json(asyncio.run(attempt()).output) == list(range(count))
    assert len(journal) == count + 1 and max(gaps) <= 1_000
