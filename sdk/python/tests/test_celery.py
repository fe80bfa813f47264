"""An unchanged Celery application, with a real scheduler and the process pool."""

import datetime
import decimal
import sys
import time
import uuid
from pathlib import Path

import pytest
from celery import chain, chord, exceptions, group
from kombu import Exchange, Queue

import dtask
from dtask.testing import Scheduler

sys.path.insert(0, str(Path(__file__).parent))
from celery_support import environment, get, load, until, worker


@pytest.fixture(scope="module")
def scheduler():
    with Scheduler() as scheduler:
        yield scheduler


@pytest.fixture(scope="module")
def shop(scheduler, tmp_path_factory):
    folder = tmp_path_factory.mktemp("celery")
    beat = {"every second": {"task": "celery_tasks.note", "args": ["beat"], "schedule": 1}}
    options = {"store": str(folder / "store"), "visibility_timeout": 1}
    variables = environment(folder, scheduler.address, beat_schedule=beat, broker_transport_options=options)
    module = load(variables)
    variables["CELERY_TEST_GREETS"] = "1"
    with worker(variables, "-c", "2", "-Q", "celery,mail", "-n", "w@test") as process:
        yield module
        process.terminate()
        assert process.wait(60) == 0
    assert module.notes("signals")[-1] == "shutdown"
    assert module.notes("greeting") == ["ran"]


@pytest.fixture
def client(scheduler, shop):
    shop.app.set_current()
    with dtask.Client(scheduler.address) as client:
        yield client


@pytest.fixture
def name(client):
    return uuid.uuid4().hex


def test_values_and_logs_are_celerys(shop, client):
    value = {"at": datetime.datetime(2027, 1, 4, 12), "price": decimal.Decimal("1.10"), "text": '\n,"body":\n✓'}
    result = shop.echo.delay(value)
    assert get(result) == value
    assert get(shop.describe.apply_async([{1, 2}], serializer="pickle")) == "set of 2"
    assert get(shop.add.apply_async([1, 2], compression="gzip")) == 3
    assert client.wait(result.id, 60).status == "succeeded"
    log = "".join(client.logs(result.id))
    assert log.count("printed by the task") == log.count("logged by the task") == 1
    until(lambda: {"ready w@test", "process"} <= set(shop.notes("signals")))


def test_large_argument_goes_through_the_store(shop, client):
    result = chain(shop.describe.s("x" * 3_000_000), shop.describe.s()).delay()
    assert get(result) == "str of 14"
    assert len(client.get(result.parent.id).message.payload) < 100


@pytest.mark.parametrize("kind", [KeyError, MemoryError])
def test_failure_is_not_retried_and_calls_its_errback(shop, client, kind):
    result = shop.fail.apply_async([kind.__name__], link_error=shop.errback.s())
    with pytest.raises(kind):
        get(result)
    with pytest.raises(dtask.TaskFailed) as failure:
        client.result(result.id, 60)
    assert (failure.value.error_class, client.get(result.id).last_run.attempts) == (kind.__name__, 1)
    assert shop.notes(f"errback-{result.id}") == [kind.__name__]


def test_message_that_the_worker_does_not_accept_fails(shop, client):
    payload = b'{"headers":{"id":"x1","task":"celery_tasks.add"},"properties":{"delivery_info":{}},"base64":"eA==",'
    payload += b'"content_type":"application/x-yaml","content_encoding":"utf-8","sender":"s"}'
    client.submit(dtask.Call("celery_tasks.add", payload), queue="celery")
    with pytest.raises(Exception, match="application/x-yaml"):
        get(shop.app.AsyncResult("x1"))
    with pytest.raises(dtask.TaskFailed, match="not a Celery message"):
        client.submit(dtask.call("celery_tasks.add", a=1), queue="celery").result(60)


def test_canvas(shop, name):
    squares = group([shop.add.s(it, it) for it in range(20)])
    assert get(chain(chord(squares, shop.total.s()), shop.add.s(1)).delay()) == 381
    assert get(shop.replaced.apply_async([3], task_id=name)) == name


def test_group_is_one_batch_unless_it_is_a_generator(shop, name, monkeypatch):
    def wait_for_the_first():
        yield from (shop.note.s(name), shop.add.s(1, 1))
        until(lambda: shop.notes(name))
        yield shop.add.s(1, 2)

    assert get(group(wait_for_the_first()).delay()) == [1, 2, 3]
    monkeypatch.delattr(dtask.Client, "submit")
    assert get(group([shop.add.s(it, 1) for it in range(3)]).delay()) == [1, 2, 3]


def test_each_call_with_one_id_runs(shop, name):
    for _ in range(2):
        shop.note.apply_async([name], task_id=f"order: {name}")
    group([shop.note.s(name).set(task_id=f"order: {name}"), shop.note.s(name)]).delay()
    until(lambda: len(shop.notes(name)) == 4)


def test_resend_after_a_lost_response_runs_once(shop, client, name, monkeypatch):
    submit, calls = dtask.Client.submit, []

    def lose_first_response(self, call):
        calls.append(submit(self, call))
        if len(calls) == 1:
            raise dtask.OutcomeUnknown("OUTCOME_UNKNOWN", "the response was lost")

    monkeypatch.setattr(dtask.Client, "submit", lose_first_response)
    result = shop.note.delay(name)
    assert get(result) == 1
    assert [it.id for it in client.list(prefix=result.id)] == [result.id]


def test_retries_are_attempts_of_one_task(shop, client, name):
    result = shop.stumble.delay(name, grow=3, countdown=0.3)
    with pytest.raises(OSError, match="relay"):
        get(result)
    rows = [line.split() for line in shop.notes(name)]
    assert [row[:2] for row in rows] == [["0", "0"], ["1", "3"], ["2", "6"]]
    assert float(rows[2][2]) - float(rows[1][2]) >= 0.29
    assert client.wait(result.id, 60).last_run.attempts == 3


@pytest.mark.parametrize("change", [{"grow": 20_000}, {"queue": "mail"}])
def test_retry_that_cannot_be_an_attempt_is_a_new_task(shop, client, name, change):
    result = shop.stumble.delay(name, **change)
    with pytest.raises(OSError, match="relay"):
        get(result)
    assert [line.split()[0] for line in shop.notes(name)] == ["0", "1", "2"]
    assert {it.queue for it in client.list(prefix=f"{result.id}:")} == {change.get("queue", "celery")}


def test_rejected_task_is_redelivered(shop, name):
    assert get(shop.reject_once.delay(name)) is True


def test_countdown_waits_in_the_cluster_beyond_the_visibility_timeout(shop, client, name):
    """celery#4400 and celery#2218."""
    later, soon = (shop.note.apply_async([name], countdown=it) for it in (3600, 1.5))
    assert client.get(later.id).status == "waiting"
    scheduled = shop.app.control.inspect(limit=1).scheduled()["w@test"]
    assert [it["request"]["args"] for it in scheduled if it["request"]["id"] == later.id] == [[name]]
    assert get(soon) == 1
    assert client.wait(soon.id, 60).last_run.attempts == 1


def test_expired_task_does_not_run(shop, name):
    result = shop.note.apply_async([name], countdown=0.3, expires=0.1)
    with pytest.raises(exceptions.TaskRevokedError):
        get(result)
    assert until(lambda: shop.notes(f"revoked-{result.id}")) == ["terminated=False expired=True"]
    assert not shop.notes(name)


@pytest.mark.parametrize("exit", [False, True])
def test_dead_process_fails_its_chord_once(shop, client, name, exit):
    """celery#2911 and celery#6932."""
    dying = shop.die.s(name, exit).set(task_id=name).on_error(shop.errback.s())
    with pytest.raises(exceptions.ChordError, match="WorkerLostError"):
        get(shop.app.AsyncResult(chord([dying, shop.add.s(1, 1)], shop.total.s()).delay().id))
    assert client.wait(name, 60).status == "failed"
    assert (shop.notes(name), shop.notes(f"errback-{name}")) == (["ran"], ["WorkerLostError"])


def test_redelivered_task_does_not_send_its_successor_again(shop, client, name):
    result = chain(shop.die_after_success.s(name), shop.note_value.s(f"{name}.next")).delay()
    assert get(result) == 20
    assert client.wait(result.parent.id, 60).last_run.attempts == 2
    assert len(shop.notes(name)) == 2
    assert [it.id for it in client.list(prefix=result.id)] == [result.id]


def test_crash_after_the_result_is_no_failure(shop, client, name):
    result = shop.die_after_result.apply_async([name], link_error=shop.errback.s())
    assert client.wait(result.id, 60).status == "succeeded"
    assert (get(result), shop.notes(name), shop.notes(f"errback-{result.id}")) == (20, ["ran"], [])


def test_time_limits(shop, client):
    """celery#4789: the worker goes on after a hard limit."""
    result = shop.hold_the_gil.apply_async(link_error=shop.errback.s())
    with pytest.raises(exceptions.TimeLimitExceeded):
        get(result)
    assert client.wait(result.id, 60).status == "failed"
    assert shop.notes(f"errback-{result.id}") == ["TimeLimitExceeded"]
    assert get(shop.soft.delay()) == "cleaned up"


def test_rate_limit_covers_all_processes(shop, client):
    # The worker's start must not count as waiting.
    get(shop.add.delay(1, 1))
    begun = time.time()
    starts = sorted(get(group([shop.limited.s() for _ in range(8)]).delay()))
    assert all(start >= begun + 0.2 * place - 0.01 for place, start in enumerate(starts))


def assert_revoked(shop, result, terminated=False):
    with pytest.raises(exceptions.TaskRevokedError):
        get(result)
    assert until(lambda: shop.notes(f"revoked-{result.id}")) == [f"terminated={terminated} expired=False"]


def test_revoke_needs_no_worker(shop, client, name):
    result = shop.note.apply_async([name], queue="unserved")
    result.revoke()
    assert (result.state, client.get(result.id).status) == ("REVOKED", "cancelled")


def test_revoke_stops_a_step_that_has_not_been_sent(shop, name):
    result = chain(shop.block.s(name), shop.note_value.s(f"{name}.next")).delay()
    until(lambda: shop.notes(name))
    for _ in range(2):
        result.revoke()
    (shop.FOLDER / f"{name}.go").touch()
    assert_revoked(shop, result)
    assert not shop.notes(f"{name}.next")


def test_revoke_lets_a_running_task_finish_but_not_retry(shop, name):
    finishing, retrying = shop.block.delay(name), shop.block.delay(name, then_retry=True)
    until(lambda: len(shop.notes(name)) == 2)
    active = shop.app.control.inspect(limit=1).active()["w@test"]
    assert {it["id"] for it in active} == {finishing.id, retrying.id}
    shop.app.control.revoke([finishing.id, retrying.id])
    (shop.FOLDER / f"{name}.go").touch()
    assert get(finishing) == name
    assert_revoked(shop, retrying)
    assert len(shop.notes(name)) == 2


def test_terminate_stops_a_running_task(shop, name):
    result = shop.block.delay(name)
    until(lambda: shop.notes(name))
    result.revoke(terminate=True)
    assert_revoked(shop, result, terminated=True)


def test_cancel_in_dtask_reaches_the_backend_and_the_chord(shop, client, name):
    result = chord([shop.add.s(1, 1).set(task_id=name, countdown=3600)], shop.total.s()).delay()
    client.cancel(name)
    assert_revoked(shop, shop.app.AsyncResult(name))
    with pytest.raises(exceptions.ChordError):
        get(shop.app.AsyncResult(result.id))


def test_revoke_by_stamp(shop, name):
    shop.app.control.revoke_by_stamped_headers({"batch": [name]})
    revoked, other = shop.add.s(1, 1), shop.add.s(1, 2)
    revoked.stamp(batch=name)
    other.stamp(batch="other")
    assert_revoked(shop, revoked.delay())
    assert get(other.delay()) == 3


def test_routing_and_priorities(shop, client):
    shop.app.amqp.queues.add(Queue("pictures", Exchange("media", "topic"), routing_key="picture.#"))
    send = lambda **options: client.get(shop.add.apply_async([1, 1], **options).id).message  # noqa: E731
    assert send(exchange="media", routing_key="picture.large").queue == "pictures"
    assert [send(queue="pictures", priority=it).priority for it in (None, 0, 3, 99)] == [9, 9, 6, 0]
    with pytest.raises(exceptions.ImproperlyConfigured, match="no queue is bound"):
        send(exchange="media", routing_key="sound.large")
    with shop.app.connection() as connection:
        assert connection.default_channel.queue_declare("pictures", passive=True).message_count == 5


def test_control_commands(shop, client):
    until(lambda: client.workers())
    assert shop.app.control.ping(limit=1) == [{"w@test": {"ok": "pong"}}]
    assert shop.app.control.ping(["other@test"], timeout=0.05) == []
    assert "naïve echo" in shop.app.control.inspect(limit=1).registered()["w@test"]
    with pytest.raises(NotImplementedError, match="pool_grow"):
        shop.app.control.pool_grow()


def test_beat_schedule_is_a_schedule(shop, client):
    until(lambda: len(shop.notes("beat")) >= 2)
    (schedule,) = client.list(recurring=True)
    assert schedule.id.startswith("shop.celery.every-second-") and schedule.type == f"celery.beat.{schedule.id}"
    client.pause(schedule.id)

    def has_sent_each_run_once():
        return len(shop.notes("beat")) == sum(run.status == "succeeded" for run in client.runs(schedule.id))

    until(has_sent_each_run_once)
