"""A submit applies its options, or warns about those that it drops. So do progress reports and results."""

import asyncio
import os
import subprocess
import threading
import warnings
from concurrent.futures import ThreadPoolExecutor
from datetime import date, datetime, timezone

import pytest

import dtask
from dtask.testing import capture, inline, run

LATER = datetime(2100, 1, 1, tzinfo=timezone.utc)
app = dtask.App(exact_values=True)
started, release = threading.Event(), threading.Event()


@app.task(queue="bank", retries=0, tags={"team": "shop"}, prefer={"zone": "a"})
def debit(day: date, cents: int = 5) -> str:
    return dtask.Context.current().queue


@app.durable
async def debit_by_name(flow: dtask.Flow) -> str:
    return await flow.call("debit", dtask.call("debit", day=date.min))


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


@pytest.fixture(autouse=True)
def forget_warnings(monkeypatch):
    if hasattr(dtask, "notices"):
        monkeypatch.setattr(dtask.notices, "_given", set())


WARNINGS = [
    ("the queue is 'invoice/bank'", lambda it: it.submit(CALL, id="invoice/42")),
    ("namespace 'batch'", lambda it: it.submit_many([debit.options(id="batch/1").call(date.min)])),
    ("namespace 'daily'", lambda it: it.schedule("daily/debit", CALL, every="1d")),
    ("not debounced", lambda it: it.submit(CALL, unique="a", key="a", overlap="buffer_latest", delay="1h")),
    ("creates no successor", lambda it: chain.submit().result(60)),
    ("tags= replaces .*team", lambda it: it.submit(CALL, tags={"user": "7"})),
    ("prefer= replaces .*zone", lambda it: debit.options(prefer={"disk": "ssd"})),
    ("7.5 is used as 7", lambda it: it.submit(CALL, priority=7.5)),
    ("step 'a' ignores it", lambda it: dtask.step("a", debit.options(owner="a").call(date.min))),
    ("ignores its call's", lambda it: it.schedule("delayed", debit.options(delay=1).call(date.min), every="1d")),
    ("value for prefer, retries, tags", lambda it: dtask.Client().submit(BY_NAME, queue="bank")),
    ("value for prefer, queue", lambda it: dtask.step("a", BY_NAME)),
]


@pytest.mark.parametrize(("message", "action"), WARNINGS, ids=[it for it, _ in WARNINGS])
def test_surprise_warns_once_at_the_caller(client, message, action):
    with pytest.warns(UserWarning, match=message) as caught:
        action(client)
        action(client)
    assert [it.filename for it in caught if issubclass(it.category, UserWarning)] == [__file__]


def test_deliberate_options_do_not_warn(client, recwarn, monkeypatch):
    client.submit(CALL, id="shop/debit", queue="shop/bank", tags={"team": "other", "user": "7"}, prefer={})
    client.submit(BY_NAME)
    with capture(app):
        monkeypatch.setenv("DTASK_NAMESPACE", "shop")
        client.submit(CALL, id="shop/debit")
    assert not [it for it in recwarn if issubclass(it.category, UserWarning)]


def test_delay_of_0_overrides_at_and_its_warning_is_never_an_error(client, caplog):
    with warnings.catch_warnings():
        warnings.simplefilter("error", UserWarning)
        job = client.submit(CALL, at=LATER, delay=0)
    assert "at= is ignored" in caplog.text and job.result(60) == "bank"


def test_call_by_name_gets_the_declared_options(client):
    jobs = [client.submit(BY_NAME), *client.submit_many([dtask.call("debit", date.min)])]
    assert [(it.result(60), client.get(it.id).message.max_retries) for it in jobs] == [("bank", 0)] * 2
    assert client.submit(BY_NAME, queue="other").result(60) == "other"
    with pytest.warns(UserWarning, match="value for tags"):
        assert client.submit(dtask.call("debit_by_name")).result(60) == "bank"
        assert client.schedule("by-name", BY_NAME, every="1d").queue == "bank"
    with pytest.raises(TypeError, match="pass keyword arguments"):
        dtask.call("undeclared", 1)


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
            with pytest.warns(UserWarning, match="'1.10' is read as the number 1.1"):
                assert client.result(job.id, 60) == 1.1
            assert client.result_text(job.id) == "1.10"
        assert client.submit(word, queue="commands").result(60) == "word"
        for text in ("hello", "007", "one\ntwo", "1.10", '"a" and "b"', "null"):
            job = client.submit(dtask.call("exec", argv=["echo", text]), queue="commands")
            assert client.result_text(job.id, 60) == text
        job = client.submit(dtask.call("exec", argv=["seq", "20000"]), queue="commands")
        for read in (client.result, client.result_text):
            dtask.notices._given.clear()
            with pytest.warns(UserWarning, match="only the last 64 KiB"):
                assert read(job.id, 60).endswith("\n20000")
    finally:
        worker.terminate()
        worker.wait()


@pytest.mark.parametrize("text", ["1e-7", "0.00001", "1.5e21", "1.10", "1234e56", "1e00012", "1e99999"])
def test_float_of_another_sdk_warns_only_as_the_output_of_a_command(text, recwarn):
    assert dtask.Upstream("succeeded", text=text).value == float(text)
    assert any(it.category is dtask.UsageWarning for it in recwarn) == (text not in ("1e-7", "0.00001", "1.5e21"))
    with pytest.warns(dtask.UsageWarning):
        dtask.values.from_result(text.encode(), "exec")


@pytest.mark.parametrize("data", ["x" * 4_095, object(), float("nan")], ids=["large", "object", "nan"])
def test_progress_drops_data_that_cannot_be_sent(data):
    noisy = dtask.App().task("noisy")(lambda: dtask.Context.current().progress(1, "note", data))
    with pytest.warns(UserWarning, match="without its data"):
        ended = run(noisy)
    assert (ended.outcome, ended.attempts, ended.progress) == ("succeeded", 1, dtask.Progress(1, "note"))


def test_hook_gets_default_arguments_and_those_that_do_not_fit(caplog):
    def arguments(payload):
        return dtask.Outcome("a", "debit", "failed", payload_text=payload, app=app).arguments

    assert arguments('{"day":"0001-01-01"}') == {"day": date.min, "cents": 5}
    assert arguments('{"day":"0001-01-01","cents":"a","b":1}') == {"day": date.min, "cents": "a", "b": 1}
    assert [arguments(it) for it in ("", "[1]", "text")] == [{}, [1], "text"]
    assert arguments('{"day":"0001-01-01","amount":7}') == {"day": date.min, "amount": 7}
    assert caplog.text.count("the arguments of task a do not fit") == 5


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
@pytest.mark.parametrize(("size", "end", "warning"), [(1, b"\xe9", "not UTF-8"), (65_535, b"", "last 64 KiB")])
def test_output_that_is_not_read_whole_gives_a_warning(read, size, end, warning):
    with pytest.warns(dtask.UsageWarning, match=warning):
        assert read(b'"' + b"x" * size + end + b'"').count("x") == size
