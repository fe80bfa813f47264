"""Queues, workers, updates, bulk actions and events, against a scheduler."""

import asyncio
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc
import pytest

import dtask
from dtask.testing import Scheduler
from dtask.v1 import task_pb2 as w

CALL = dtask.call("unhandled", order=7)


def test_queue_is_counted_paused_and_purged(dtask_client: dtask.Client) -> None:
    queue = dtask_client.queue("counted")
    for delay in (None, None, "1h"):
        dtask_client.submit(CALL, queue="counted", delay=delay)
    other = dtask_client.submit(CALL, queue="uncounted")
    queue.pause("maintenance")
    counts = queue.counts(finished=False)
    assert (counts.waiting, counts.ready, counts.running, counts.cancelled, counts.paused) == (1, 2, 0, None, True)
    schedule = dtask_client.schedule("counted", CALL, every="1h", queue="counted")
    assert queue.purge(dry_run=True) == dtask.BulkResult(3)
    assert queue.purge() == dtask.BulkResult(3, done=3)
    queue.resume()
    assert (queue.counts().ready, queue.counts().cancelled, queue.counts().paused) == (0, 3, False)
    assert [dtask_client.get(it).status for it in (other.id, schedule.id)] == ["ready", "waiting"]
    dtask_client.delete(schedule.id)


def test_limits_are_set_and_removed(dtask_scheduler: Scheduler) -> None:
    async def main() -> None:
        async with dtask.AsyncClient(dtask_scheduler.address) as client:
            queue = client.queue("limited")
            await queue.limit(concurrency=2, key_rate="10/1m", burst=5, ordered=True)
            limits = (await queue.counts()).message
            assert (limits.concurrency, limits.key_rate, limits.burst, limits.ordered) == (2, "10/1m", 5, True)
            await queue.limit(ordered=False, reset=["concurrency"])
            limits = (await queue.counts()).message
            assert (limits.HasField("concurrency"), limits.key_rate, limits.ordered) == (False, "10/1m", False)

    asyncio.run(main())


def test_workers_are_listed(dtask_scheduler: Scheduler, dtask_client: dtask.Client) -> None:
    app = dtask.App()
    app.task("listed")(lambda: None)
    with dtask_scheduler.working(app):
        assert [(it.connected, it.running) for it in dtask_client.workers() if it.types == ("listed",)] == [(True, 0)]


def test_update_changes_only_what_is_given(dtask_client: dtask.Client) -> None:
    notify: Any = {"failure": "https://hooks.example/ops"}
    id = dtask_client.submit(CALL, delay="1h", priority=1, tags={"a": "b"}, key="k", notify=notify).id
    hooks: Any = {"on_finish": "record", "on_failure": False}
    task = dtask_client.update(id, lost_retries=2, tags={}, reset=["priority"], delay="2h", **hooks)
    stored = task.message
    assert (stored.lost_retries, stored.on_finish, stored.tags, stored.priority) == (2, "record", {}, 5)
    assert (stored.key, stored.notify, task.payload) == ("k", notify, {"order": 7})
    task = dtask_client.update(id, dtask.call("other"), on_finish=False, on_failure=False)
    assert (task.type, task.payload, task.message.on_finish) == ("other", None, "")
    assert dtask_client.update(id, lost_retries=3, reset=["notify"]).message.notify == {}
    with pytest.raises(dtask.Conflict):
        dtask_client.update(id, priority=2, revision=1)
    with pytest.raises(ValueError, match="cannot both set and reset priority"):
        dtask_client.update(id, priority=2, reset=["priority"])


def test_update_of_only_one_hook_is_refused(dtask_client: dtask.Client) -> None:
    with pytest.raises(TypeError, match="on_finish and on_failure together"):
        dtask_client.update("any", on_finish="record")


def test_bulk_action_selects_by_filter_or_by_id(dtask_client: dtask.Client) -> None:
    ids = [dtask_client.submit(CALL, tags={"bulk": str(number % 2)}).id for number in range(4)]
    assert dtask_client.bulk("cancel", tags={"bulk": "1"}).done == 2
    assert [dtask_client.get(id).status for id in ids] == ["ready", "cancelled"] * 2
    result = dtask_client.bulk("delete", ids=[ids[0], "no-such-task"])
    assert (result.done, result.refused, type(result.errors["no-such-task"])) == (1, 1, dtask.NotFound)
    assert dtask_client.bulk("delete", ids=[]) == dtask.BulkResult(0)


@pytest.mark.parametrize("dry_run", [True, False])
def test_bulk_action_with_only_refusals_reports_them(dtask_client: dtask.Client, dry_run: bool) -> None:
    id = dtask_client.submit(CALL, queue=f"refusing-{dry_run}").id
    result = dtask_client.bulk("erase", queue=f"refusing-{dry_run}", dry_run=dry_run)
    assert (result.done, result.refused, [*result.errors]) == (0, 1, [id])


def test_bulk_erase_reports_remaining_data_after_a_page_of_refusals(dtask_client: dtask.Client) -> None:
    first, second = (dtask_client.submit(CALL, on_finish="unhandled-hook").id for _ in range(2))
    dtask_client.bulk("cancel", ids=[first, second])
    assert dtask_client.bulk("erase", ids=[first]).erasing == 1
    seen: list[tuple[int, ...]] = []
    ids = [second, *(f"unknown-{number}" for number in range(2_000))]
    assert dtask_client.bulk("erase", ids=ids, on_progress=lambda *it: seen.append(it)).erasing == 2
    assert seen == [(0, 2_001), (2_000, 2_001), (2_001, 2_001)]


def test_async_bulk_progress_is_awaited_or_refused(dtask_scheduler: Scheduler, dtask_client: dtask.Client) -> None:
    async def stop(processed: int, total: int) -> None:
        await asyncio.sleep(0)
        if processed:
            raise InterruptedError(f"{processed} of {total}")

    async def main() -> None:
        async with dtask.AsyncClient(dtask_scheduler.address) as client:
            await client.bulk("cancel", queue="stopped", rate=1, on_progress=stop)

    for _ in range(3):
        dtask_client.submit(CALL, queue="stopped")
    with pytest.raises(TypeError, match="use AsyncClient"):
        dtask_client.bulk("cancel", queue="stopped", on_progress=stop)
    with pytest.raises(InterruptedError, match="2 of 3"):
        asyncio.run(main())
    assert dtask_client.bulk("cancel", queue="stopped").done == 1


def test_search_filters_narrow_lists_counts_and_bulk_actions(dtask_client: dtask.Client) -> None:
    ids = [dtask_client.submit(dtask.call("sought", order={"id": 2**70 + n, "paid": n > 0})).id for n in range(3)]
    assert dtask_client.count(type="sought") == 3
    assert dtask_client.count(type="sought", payload_fields={"order.paid": True}) == 2
    assert [it.id for it in dtask_client.list(payload_fields={"order.id": 2**70 + 1})] == [ids[1]]
    assert dtask_client.bulk("cancel", type="sought", exit_code=0).done == 0
    assert dtask_client.bulk("cancel", payload_fields={"order.paid": False}, rate=50).done == 1
    assert [dtask_client.get(id).status for id in ids] == ["cancelled", "ready", "ready"]
    wrongs: list[Any] = [{"error": None}, {"eror": "x"}, {"payload_fields": {}}, {"exit_code": None}, {"rate": 0}]
    for wrong in wrongs:
        with pytest.raises((TypeError, ValueError), match=next(iter(wrong))):
            dtask_client.bulk("delete", type="sought", **wrong)


@pytest.mark.parametrize("empty", [{"queue": ""}, {"status": []}, {"tags": {}}, {"error": ""}])
def test_empty_filter_does_not_widen_a_bulk_action(dtask_client: dtask.Client, empty: Any) -> None:
    with pytest.raises(ValueError, match="empty"):
        dtask_client.bulk("delete", type="unhandled", **empty)
    with pytest.raises(dtask.Invalid):
        dtask_client.bulk("delete", dry_run=True)


def test_empty_namespace_does_not_widen_a_bulk_action(
    dtask_client: dtask.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DTASK_NAMESPACE", "")
    with pytest.raises(ValueError, match="DTASK_NAMESPACE is empty"):
        dtask_client.bulk("delete", type="unhandled")


def test_empty_value_is_refused_for_a_new_task_and_resets_a_stored_one(dtask_client: dtask.Client) -> None:
    call = dtask.call("unhandled")
    with pytest.raises(ValueError, match="id of the schedule is empty"):
        dtask_client.schedule("", call, every="1h")
    with pytest.raises(ValueError, match="option key: the value is empty"):
        dtask.step("first", call, key="")
    job = dtask_client.submit(call, key="k", queue="q", delay="1h")
    task = dtask_client.update(job.id, key="", queue="").message
    assert (task.key, task.queue) == ("", "default")
    dtask_client.delete(job.id)


def test_events_of_a_queue_resume_after_a_restart_before_and_after_the_first_one() -> None:
    with Scheduler() as scheduler, dtask.Client(scheduler.address, patience=30) as client:
        events = client.events(queue="watched")
        for id in ("first", "second"):
            scheduler.stop()
            scheduler.start()
            client.submit(CALL, queue="unwatched")
            client.submit(CALL, id=id, queue="watched")
            client.cancel(id)
            seen = next(it for it in events if it.status not in ("waiting", "ready") and it.run is None)
            assert (seen.task_id, seen.type, seen.queue, seen.status) == (id, "unhandled", "watched", "cancelled")


def test_cursor_request_names_the_queue_and_times_out_without_a_leader(monkeypatch: pytest.MonkeyPatch) -> None:
    queues: list[str] = []

    def stay_silent(request: w.WatchEventsRequest, context: Any) -> Iterator[bytes]:
        queues.append(request.queue)
        ended = threading.Event()
        if context.add_callback(ended.set):
            ended.wait()
        yield from ()

    monkeypatch.setattr("dtask.events._CURSOR_SECONDS", 0.2)
    methods = {"WatchEvents": grpc.unary_stream_rpc_method_handler(stay_silent, w.WatchEventsRequest.FromString)}
    node = grpc.server(ThreadPoolExecutor(2), [grpc.method_handlers_generic_handler("dtask.v1.TaskService", methods)])
    port = node.add_insecure_port("127.0.0.1:0")
    node.start()
    try:
        with dtask.Client(f"127.0.0.1:{port}", patience=1) as client:
            with pytest.raises(dtask.DTaskError, match="timed out"):
                client.events(queue="mail")
    finally:
        node.stop(0)
    assert set(queues) == {"mail"}
