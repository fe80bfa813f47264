"""A submit applies its options, or is refused. A result is read as it was stored, or raises."""

import asyncio
import os
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import date, datetime, timezone
from decimal import Decimal
from uuid import uuid4
from zoneinfo import ZoneInfo

import pytest

import dtask
from dtask.submitting import Submission, build_spec
from dtask.testing import capture, inline, run

LATER = datetime(2100, 1, 1, tzinfo=timezone.utc)
app = dtask.App()
started, release = threading.Event(), threading.Event()


@app.task(queue="bank", retries=0, tags={"team": "shop"}, prefer={"zone": "a"})
def debit(day: date, cents: int = 5) -> str:
    return dtask.Context.current().queue


@app.durable
async def debit_by_name(flow: dtask.Flow) -> str:
    return await flow.call("debit", dtask.call("debit", day=date.min))


@app.task("submits-echo")
def echo(price: Decimal = Decimal(0), rate: float = 0.0, other=None) -> str:
    return repr((price, other))


@app.durable("submits-deadline")
async def deadline(flow: dtask.Flow) -> str:
    return repr(await flow.event("due", type=dict[int, datetime]))


@app.task
def audit(outcome: dtask.Outcome) -> str:
    return repr(outcome.arguments)


@app.task(unique="chain")
def chain() -> None:
    chain.submit()


@app.task(unique="crawl")
def crawl() -> None:
    started.set()
    release.wait(60)


CALL, BY_NAME = debit.call(date.min), dtask.call("debit", day=date.min)


@pytest.fixture(scope="module")
def client(dtask_scheduler):
    with dtask_scheduler.working(app):
        yield app.client


REFUSALS = [
    ("to the queue 'invoice/bank'", lambda it: it.submit(CALL, id="invoice/42")),
    ("queue='batch/bank'", lambda it: it.submit_many([CALL, debit.options(id="batch/1").call(date.min)])),
    ("such as 'daily:debit'", lambda it: it.schedule("daily/debit", CALL, every="1d")),
    ("keeps the first payload", lambda it: it.submit(CALL, unique="a", key="a", overlap="buffer_latest", delay="1h")),
    ("at= and delay=", lambda it: it.submit(CALL, at=LATER, delay=0)),
    ("without cron=", lambda it: it.schedule("zoned", CALL, every="1d", timezone="Europe/Paris")),
    ("option timezone", lambda it: it.submit(CALL, timezone="Europe/Paris")),
    ("option traceparent", lambda it: it.schedule("traced", CALL, every="1d", traceparent="00-1-2-01")),
    ("option priority", lambda it: it.submit(CALL, priority=7.5)),
    ("'owner' is not a step option", lambda it: dtask.step("a", debit.options(owner="a").call(date.min))),
    ("with the option 'delay'", lambda it: it.schedule("delayed", debit.options(delay=1).call(date.min), every="1d")),
    ("unknown option 'delivry'", lambda it: dtask.App().task("typo", delivry="at_most_once")(lambda: None)),
    ("'unique' is not a step option", lambda it: it.submit(dtask.steps(dtask.step("a", dtask.call("crawl"))))),
]


@pytest.mark.parametrize(("message", "action"), REFUSALS, ids=[it for it, _ in REFUSALS])
def test_option_that_would_be_ignored_is_refused_before_any_effect(client, message, action):
    before = client.count()
    with pytest.raises((TypeError, ValueError, dtask.Invalid), match=message):
        action(client)
    assert client.count() == before


def test_id_may_have_the_namespace_of_the_queue_or_of_the_client(client, monkeypatch):
    assert client.get(client.submit(CALL, id="shop/debit", queue="shop/bank").id).queue == "shop/bank"
    with capture(app):
        monkeypatch.setenv("DTASK_NAMESPACE", "shop")
        assert client.submit(CALL, id="shop/debit").created
        with pytest.raises(dtask.Invalid):
            client.submit(CALL, id="other/debit")


def test_task_that_submits_its_own_unique_key_fails(client):
    with pytest.raises(dtask.TaskFailed, match="has submitted its own unique key or id"):
        (job := chain.submit()).result(60)
    assert client.get(job.id).last_run.attempts == 1


def test_labels_merge_with_the_declared_ones():
    given = {"tags": {"user": "7"}, "prefer": {"zone": "b", "disk": "ssd"}}
    with capture(app) as tasks:
        app.client.submit(CALL, **given)
        app.client.submit(BY_NAME, **given)
        debit.options(**given).options(prefer={}).submit(date.min)
        debit.schedule("merged", {"day": date.min}, every="1d", **given)
    merged = {"team": "shop", "user": "7"}, {"zone": "b", "disk": "ssd"}
    assert [(it.message.tags, it.message.prefer) for it in tasks] == [merged] * 4
    assert dtask.step("a", CALL, prefer={"disk": "ssd"}).prefer == {"zone": "a", "disk": "ssd"}
    assert debit.options(prefer=None).call(date.min).spec("").prefer == {}


@pytest.mark.parametrize("method", ["trigger", "retry"])
def test_new_payload_is_checked_against_the_tasks_function(client, method):
    rerun, job = getattr(client, method), echo.submit()
    job.result(60)
    undeclared = client.submit(dtask.call("submits-undeclared"), at=LATER)
    for id, payload, problem in [
        (job.id, {"other": Decimal(1)}, "argument other: Decimal would arrive as str"),
        (job.id, {"rate": 2**53 + 1}, "argument rate: .* would arrive as"),
        (job.id, {1: 2}, "int would arrive as str"),
        (undeclared.id, {"price": Decimal(1)}, "price: Decimal would arrive as str.*imports the function"),
    ]:
        with pytest.raises(dtask.ValueRefused, match=problem):
            rerun(id, payload=payload)
    rerun(job.id, payload={"price": Decimal("9.90")})
    assert client.result(job.id, 60) == "(Decimal('9.90'), None)"


def test_event_value_needs_its_type_unless_it_is_json(client):
    job, due = deadline.submit(), {7: datetime(2027, 3, 27, tzinfo=ZoneInfo("Europe/Paris"))}
    for value in (due, {7: 1}, Decimal(1), LATER, (1,)):
        with pytest.raises(dtask.ValueRefused, match="event value.* would arrive as .*pass type="):
            job.send("due", value)
    with pytest.raises(dtask.ValueRefused, match="datetime would arrive as str"):
        job.send("due", due, type=dict[int, object])
    job.send("due", due, type=dict[int, datetime])
    assert job.result(60) == repr(due)


def test_call_by_name_gets_the_declared_options(client):
    jobs = [client.submit(BY_NAME), *client.submit_many([dtask.call("debit", date.min)])]
    assert [(it.result(60), client.get(it.id).message.max_retries) for it in jobs] == [("bank", 0)] * 2
    assert client.submit(BY_NAME, queue="other").result(60) == "other"
    assert client.submit(dtask.call("debit_by_name")).result(60) == "bank"
    schedule = client.schedule("by-name", BY_NAME, every="1d")
    assert (schedule.queue, schedule.message.tags) == ("bank", {"team": "shop"})
    with dtask.Client() as other:
        assert other.submit(BY_NAME).result(60) == "bank"
    with pytest.raises(TypeError, match="pass keyword arguments"):
        dtask.call("undeclared", 1)


def test_step_by_name_gets_the_options_of_a_type_that_is_declared_later():
    late, call = dtask.App(), dtask.call("late-step")
    own = dtask.step("b", call, queue="day", retries=0, no_retry_exit=[3], require={"disk": "ssd"})
    workflow = dtask.steps(dtask.step("a", call), own)
    late.task("late-step", queue="night", retries=2, no_retry_exit=[2], require={"region": "eu"})(lambda: None)
    with capture(late) as tasks:
        workflow.submit()
    assert [(it.queue, it.max_retries, it.no_retry_exit, it.require) for it in tasks[0].message.steps] == [
        ("night", 2, [2], {"region": "eu"}),
        ("day", 0, [3], {"region": "eu", "disk": "ssd"}),
    ]


def test_call_by_name_takes_the_declaration_of_its_own_cluster_or_is_refused():
    apps = [dtask.App(server=f"127.0.0.1:{port}") for port in (1, 2, 2)]
    for queue, each in zip("abc", apps, strict=True):
        each.task("in_three_apps", queue=queue)(lambda: None)
    with capture(app) as tasks:
        for sender in (dtask.Client("127.0.0.1:1"), apps[2].client, dtask.Client("127.0.0.1:3")):
            sender.submit(dtask.call("in_three_apps"))
        with pytest.raises(TypeError, match="several apps declare the type 'in_three_apps'"):
            dtask.Client("127.0.0.1:2").submit(dtask.call("in_three_apps"))
    assert [it.queue for it in tasks] == ["a", "c", "default"]


def test_plain_call_gets_no_declared_options():
    with capture(app) as tasks:
        app.client.submit(dtask.Call("debit", BY_NAME.payload))
    assert tasks[0].queue == "default"


def test_declared_schedule_gets_the_options_of_a_type_that_is_registered_later(client):
    late = dtask.App(name="late")
    late.declare_schedule("late", dtask.call("late"), every="1d")
    late.task("late", queue="night")(lambda: None)
    late.sync_schedules(client=client)
    assert client.get("late").queue == "night"


def test_error_of_a_batch_counts_all_refusals(client):
    with pytest.raises(dtask.Invalid, match="has 2 refused tasks"):
        client.submit_many(debit.options(priority=it).call(date.min) for it in (1, 10, 2, 11))


@pytest.mark.parametrize("is_batch", [False, True])
def test_submit_waits_for_the_key_of_a_task_that_is_being_stopped(client, dtask_scheduler, is_batch):
    started.clear()
    release.clear()
    first = crawl.submit()
    assert started.wait(60)
    client.cancel(first.id)
    with pytest.raises(dtask.Busy):
        client.submit_many([crawl.options(key="ordered").call()])
    threading.Timer(0.5, release.set).start()
    with dtask.Client(dtask_scheduler.address, patience=60) as patient:
        job = patient.submit_many([CALL, crawl.call()])[1] if is_batch else patient.submit(crawl.call())
        assert job.created and job.result(60) is None


def test_async_submit_works_on_any_event_loop(client):
    async def main():
        jobs = await debit.submit_async(date.min), await dtask.steps(dtask.step("a", CALL)).submit_async()
        return [await it for it in jobs]

    with ThreadPoolExecutor(2) as threads:
        assert list(threads.map(lambda _: asyncio.run(main()), range(4))) == [["bank", "bank"]] * 4
    with inline(app):
        assert asyncio.run(main()) == ["bank", "bank"]


def test_output_of_a_command_is_available_as_text(client):
    worker = subprocess.Popen([os.environ["DTASK_BIN"], "work", "--allow-exec", "--queue", "commands"])
    try:
        version, word = (dtask.call("exec", argv=["printf", it]) for it in ("1.10", "word"))
        for call in (version, dtask.steps(dtask.step("a", version))):
            job = client.submit(call, queue="commands")
            assert client.result(job.id, 60) == client.result_text(job.id) == "1.10"
        job = client.submit(dtask.call("exec", argv=["echo", "1.10"], text=False), queue="commands")
        with pytest.raises(dtask.ResultInexact, match="'1.10' would be read as the number 1.1"):
            job.result(60)
        assert client.submit(word, queue="commands").result(60) == "word"
        for text in ("hello", "007", "one\ntwo", "1.10", '"a" and "b"', "null", '"Ada"'):
            job = client.submit(dtask.call("exec", argv=["echo", text]), queue="commands")
            assert client.result_text(job.id, 60) == text
        job = client.submit(dtask.call("exec", argv=["seq", "200000"]), queue="commands")
        for read in (client.result, client.result_text):
            with pytest.raises(dtask.ResultInexact, match="OUTPUT_TOO_LARGE"):
                read(job.id, 60)
    finally:
        worker.terminate()
        worker.wait()


@pytest.mark.parametrize("text", ["1e-7", "0.00001", "1.5e21", "1.10", "1234e56", "1e00012", "1e99999"])
def test_number_that_may_be_text_is_read_only_in_the_form_of_another_sdk(text):
    if text in ("1e-7", "0.00001", "1.5e21"):
        assert dtask.Upstream("succeeded", text=text).value == float(text)
    else:
        with pytest.raises(dtask.ResultInexact):
            _ = dtask.Upstream("succeeded", text=text).value
    with pytest.raises(dtask.ResultInexact):
        dtask.values.from_result(text.encode(), "a", "exec")


@pytest.mark.parametrize("data", ["x" * 4_095, object(), float("nan")], ids=["large", "object", "nan"])
def test_progress_is_reported_without_data_that_cannot_be_sent(data):
    def noisy(context: dtask.Context) -> None:
        for percent in (1, 2):
            context.progress(percent, "note", data)

    ended = run(dtask.App().task("noisy")(noisy))
    assert (ended.outcome, ended.attempts, ended.progress) == ("succeeded", 1, dtask.Progress(2, "note"))
    assert ended.log.count("without its data") == 1


def test_progress_data_arrives_in_its_json_form():
    ended = run(dtask.App().task("dated")(lambda: dtask.Context.current().progress(1, "", (date.min, Decimal(2)))))
    assert ended.progress.data == ["0001-01-01", "2"]


def test_hook_gets_default_arguments_and_none_that_do_not_fit():
    def arguments(payload):
        return dtask.Outcome("a", "debit", "failed", payload_text=payload, app=app).arguments

    assert arguments('{"day":"0001-01-01"}') == {"day": date.min, "cents": 5}
    for payload in ('{"day":"0001-01-01","cents":"a"}', '{"day":"0001-01-01","amount":7}', "", "[1]", "text"):
        with pytest.raises(dtask.Fail, match="cannot decode the arguments of task a"):
            arguments(payload)


def test_hook_gets_neither_a_sentinel_nor_the_default_object_itself():
    other, names, unset = dtask.App(), ["a"], object()
    other.task("send")(lambda to=names, since=unset: None)
    found = dtask.Outcome("a", "send", "failed", payload_text="", app=other).arguments
    assert found == {"to": names} and found["to"] is not names


def test_inline_numbers_hooks_as_a_new_cluster_does():
    with inline(app) as tasks:
        for id, call in (("a", CALL), ("b", dtask.steps(dtask.step("a", CALL))), ("c", CALL)):
            app.client.submit(call, id=id, on_finish=audit)
    assert [it.id for it in tasks if it.type == "audit"] == ["a~on_finish.1", "b~on_finish.3", "c~on_finish.6"]


@pytest.mark.parametrize("read", [dtask.values.from_result, dtask.values.text_of])
def test_output_that_is_not_utf_8_raises_and_no_size_is_suspect(read):
    with pytest.raises(dtask.ResultInexact, match="task a succeeded, .* not UTF-8") as error:
        read(b"caf\xe9", "a")
    assert error.value.output == b"caf\xe9"
    assert read(b'"' + b"x" * 65_535 + b'"', "a") == "x" * 65_535


@pytest.mark.parametrize(("given", "is_generated"), [({}, True), ({"id": str(uuid4())}, False)])
def test_spec_says_whether_its_id_was_generated(given: dict[str, str], is_generated: bool) -> None:
    call = dtask.call("debit")
    submission = Submission(call, given)
    assert build_spec(call, dict(given)).id_generated == is_generated
    assert build_spec(call, submission._given()).id_generated == is_generated
    # A caller that passes a generated id to another submit has chosen it.
    assert not build_spec(call, {"id": submission.id}).id_generated
