"""What a Celery worker refuses, its schedules, a secured cluster under kills, and the outbox."""

import datetime
import heapq
import itertools
import json
import os
import subprocess
import sys
import textwrap
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace

import celery
import kombu
import pytest
from celery.exceptions import ImproperlyConfigured, WorkerLostError
from celery.schedules import crontab, schedule, solar
from hypothesis import given, settings
from hypothesis import strategies as st

import dtask
from dtask.celery import beat, limits
from dtask.celery.broker import Broker
from dtask.celery.message import Message, valid_name
from dtask.celery.worker import Worker
from dtask.testing import Scheduler

sys.path.insert(0, str(Path(__file__).parent))
from addresses import free_address
from celery_support import HERE, environment, get, load, run, until, worker

BINARY = os.path.abspath(os.environ.get("DTASK_BIN", "dtask"))


def new_app(url="dtask://127.0.0.1:1", **configuration):
    app = celery.Celery("shop", broker=url, set_as_current=False)
    app.conf.update(configuration)
    return app


def broker_of(app):
    return Broker.of(app.connection_for_write(), app)


def test_import_of_dtask_loads_no_extra():
    code = "import sys, dtask; print([it for it in ('celery', 'kombu', 'django', 'dtask.outbox') if it in sys.modules])"
    assert subprocess.check_output([sys.executable, "-c", code], text=True) == "[]\n"


def test_worker_names_each_setting_that_it_would_ignore(tmp_path):
    ignored = {
        "worker_send_task_events": True,
        "task_protocol": 1,
        "worker_soft_shutdown_timeout": 5,
        "broker_read_url": "dtask://127.0.0.1:2",
        "result_backend": "rpc://",
        "task_queues": {"celery": {"queue_arguments": {"x-message-ttl": 5}}},
    }
    options = {"queue_order_strategy": "priority", "visibility_timeout": 5}
    variables = environment(tmp_path, "127.0.0.1:1", **ignored, broker_transport_options=options, broker_heartbeat=5)
    ended = run(variables, "worker", "--autoscale", "4,2", "--ignore-setting", "task_protocol")
    named = {line.split(":")[0].strip() for line in ended.stderr.splitlines() if line.startswith("  ") and ": " in line}
    assert (ended.returncode, named) == (1, {*ignored, "queue_order_strategy", "--autoscale"} - {"task_protocol"})


def test_every_default_setting_is_accepted(tmp_path, monkeypatch):
    monkeypatch.setattr("dtask.celery.broker.is_worker", False)
    monkeypatch.setattr(Worker, "on_before_init", lambda *_, **__: None)
    monkeypatch.setattr(Worker, "on_init_blueprint", lambda _: None)
    accepted = Worker(new_app(worker_prefetch_multiplier=1, task_acks_late=True), tmp_path, is_child=False)
    accepted.check([])
    with pytest.raises(ImproperlyConfigured, match="task_time_limit: a thread"):
        Worker(new_app(task_time_limit=5), tmp_path, is_child=False, pool="threads").check([])


@pytest.mark.parametrize(("name", "advice"), [("beat", "each entry twice"), ("worker", "python -m dtask celery")])
def test_ordinary_worker_and_beat_are_refused(tmp_path, name, advice):
    entries = {"a": {"task": "a", "schedule": 5}}
    variables = environment(tmp_path, "127.0.0.1:1", beat_schedule=entries, beat_schedule_filename=str(tmp_path / "s"))
    ended = run(variables, "-A", "celery_tasks", name, command=[sys.executable, "-m", "celery"])
    assert ended.returncode == 1 and advice in ended.stderr and "Traceback" not in ended.stderr


def test_transport_refuses_what_it_cannot_carry():
    with Scheduler() as scheduler, new_app(f"dtask://{scheduler.address}").connection_for_write() as connection:
        with pytest.raises(ImproperlyConfigured, match="python -m dtask celery"):
            kombu.Consumer(connection, [kombu.Queue("celery")]).consume()
        with pytest.raises(ImproperlyConfigured, match="only Celery tasks"):
            kombu.Producer(connection).publish({"a": 1}, routing_key="other")


@pytest.mark.parametrize("url", ["dtask://a:1,b:2", "dtask://a:1;dtask://b:2", "dtask://a:1, b:2//"])
def test_url_lists_the_nodes(url):
    assert broker_of(new_app(url)).servers == ("a:1", "b:2")


@pytest.mark.parametrize("url", ["dtask://ada:secret@a:1", "dtask://a:1/0", "redis://a:1"])
def test_other_url_is_refused(url):
    with pytest.raises(ImproperlyConfigured, match="dtask://HOST:PORT") as error:
        broker_of(new_app(url, broker_transport="dtask.celery:Transport"))
    assert "secret" not in str(error.value)


def test_priorities_of_rabbitmq_rise():
    amqp = {"broker_transport_options": {"priorities": "amqp"}}
    assert broker_of(new_app(task_queue_max_priority=5, **amqp)).priorities() == list(range(10))
    assert broker_of(new_app(task_queue_max_priority=255, **amqp)).priorities()[::85] == [0, 3, 6, 9]
    with pytest.raises(ImproperlyConfigured, match="order of priorities"):
        broker_of(new_app(task_queue_max_priority=5)).priorities()


@pytest.mark.parametrize("is_purged", [False, True])
def test_rate_limit_is_neither_exceeded_nor_wasted(tmp_path, monkeypatch, is_purged):
    """200 tasks arrive at once, and 3 more after 10 s. The clock is simulated."""
    now, starts = [1000.0], []
    clock = SimpleNamespace(monotonic=lambda: now[0], sleep=lambda seconds: starts.append(now[0] + seconds))
    monkeypatch.setattr(limits, "time", clock)
    waiting = [*[(1000.0, 0, "old")] * 200, *[(1010.0, 0, "new")] * 3]
    while waiting:
        now[0], waits, name = heapq.heappop(waiting)
        if not (is_purged and name == "old" and now[0] > 1009) and (delay := limits.admit(tmp_path / "b", 1, waits)):
            assert waits < 5
            heapq.heappush(waiting, (now[0] + delay, waits + 1, name))
    assert all(later - earlier >= 0.999 for earlier, later in itertools.pairwise(starts))
    assert starts[-1] < 1018 if is_purged else len(starts) == 203 and starts[-1] < 1207


@settings(derandomize=True, deadline=None, max_examples=150)
@given(st.text(max_size=150), st.text(max_size=3), st.binary(max_size=20), st.sampled_from(["application/json", "x"]))
def test_names_stay_distinct_and_messages_unchanged(name, more, body, content_type):
    valid = valid_name(name)
    assert valid[0].isalnum() and valid.isascii() and len(valid) <= 100 and not {*valid} & {*":/~ "}
    assert (valid_name(name + more) == valid) == (not more)
    for content in (body, b"[" + body):
        message = Message({"id": name, ',"body":\n': more}, {}, content, content_type, "binary", "s")
        assert Message.decode(message.encode()) == message


def subsets(first, last):
    return st.one_of(st.just(set(range(first, last + 1))), st.sets(st.integers(first, last), min_size=1))


@settings(derandomize=True, deadline=None, max_examples=60)
@given(subsets(0, 59), subsets(0, 23), subsets(1, 31), subsets(1, 12), subsets(0, 6))
def test_cron_expression_has_the_values_of_the_crontab(minutes, hours, days, months, weekdays):
    original = crontab(minutes, hours, day_of_month=days, month_of_year=months, day_of_week=weekdays, app=new_app())
    expression = beat.timing(original)["cron"]
    minute, hour, day, month, weekday = expression.split()
    parsed = crontab(minute, hour, day_of_month=day, month_of_year=month, day_of_week=weekday)
    assert len(expression) <= 256 and "*" in (day, weekday)
    assert (parsed.minute, parsed.hour, parsed.day_of_month, parsed.month_of_year) == (minutes, hours, days, months)
    assert parsed.day_of_week == (weekdays if day == "*" else set(range(7)))


@pytest.mark.parametrize("when", [schedule(0.5), schedule(3600, relative=True), object.__new__(solar)])
def test_schedule_that_dtask_lacks_is_refused_by_name(when, monkeypatch):
    monkeypatch.setattr(solar, "__repr__", lambda _: "<solar>")
    when.nowfun = None
    with pytest.raises(ImproperlyConfigured, match=r"beat_schedule\['sunrise'\]"):
        beat.declare(broker_of(new_app(beat_schedule={"sunrise": {"task": "a", "schedule": when}})), dtask.App("a"))


def test_crontab_fires_in_its_zone_on_days_that_match_both_fields():
    """celery#1604 and celery#9653: daylight saving time starts on the last of these days."""
    start = datetime.datetime(2030, 1, 20, tzinfo=datetime.timezone.utc)
    with Scheduler(clock=start) as scheduler:
        last_sunday = crontab(minute=30, hour=0, day_of_month="25-31", day_of_week="sun")
        entries = {"report": {"task": "report", "schedule": last_sunday, "options": {"expires": 60}}}
        entries["early"] = {"task": "early", "schedule": crontab(minute=30, hour=2, day_of_month=31, month_of_year=3)}
        source = new_app(f"dtask://{scheduler.address}", timezone="Europe/Paris", beat_schedule=entries)
        broker, app = broker_of(source), dtask.App("shop", server=scheduler.address)
        beat.declare(broker, app)
        beat.sync(broker, app)
        with scheduler.working(app):
            scheduler.skip("72d")
        sent = [app.client.get(it.id).payload["headers"]["expires"] for it in app.client.list(type="report")]
        assert sent == [f"2030-{day}T23:31:00+00:00" for day in ("03-30", "01-26")]
        assert app.client.count(type="early") == 1
        del source.conf.beat_schedule["report"]
        beat.declare(broker, app := dtask.App("shop", server=scheduler.address))
        beat.sync(broker, app)
        assert [it.id for it in app.client.list(recurring=True)] == ["shop.early"]


@pytest.mark.parametrize("history", ["unavailable", *(["none"] if os.environ.get("DTASK_LONG") else [])])
def test_secured_cluster_survives_the_death_of_a_worker_and_of_the_leader(tmp_path, history):
    database = "none" if history == "none" else f"postgres://shop@/absent?host={tmp_path}"
    addresses = [free_address() for _ in range(3)]
    servers, key = ",".join(addresses), ["--cluster-key", "cluster.key"]

    def command(*line):
        return subprocess.check_output([BINARY, *line], cwd=tmp_path, text=True, timeout=60)

    with ExitStack() as stack:
        command("cluster", "key", "cluster.key")
        nodes = []
        for id, address in enumerate(addresses, 1):
            line = [
                BINARY,
                "serve",
                "--id",
                str(id),
                "--data",
                f"data{id}",
                "--grpc",
                address,
                "--http",
                free_address(),
            ]
            line += [f"--peer={number}={it}" for number, it in enumerate(addresses, 1)]
            nodes.append(subprocess.Popen([*line, *key, "--history", database], cwd=tmp_path))
            stack.callback(nodes[-1].wait)
            stack.callback(nodes[-1].kill)
        for role in ("submit", "worker"):
            command("token", "create", role, "--role", role, *key, "--server", servers, "--out", f"{role}.access")
        options = {"access": str(tmp_path / "submit.access")}
        variables = environment(tmp_path, servers, broker_transport_options=options)
        shop, arguments = load(variables), ["-c", "2", "--access", str(tmp_path / "worker.access")]
        first = stack.enter_context(worker(variables, *arguments))
        early = celery.chain(shop.block.s("early"), shop.note_value.s("never")).delay()
        late = celery.chord([shop.block_late.s("late")], shop.describe.s()).delay()
        until(lambda: shop.notes("early") and shop.notes("late"))
        assert len(*shop.app.control.inspect(limit=1).active().values()) == 2
        first.kill()
        stack.enter_context(worker(variables, *arguments))
        until(lambda: len(shop.notes("late")) == 2)
        # The command fails while the history database is unavailable, but it prints the status.
        status = subprocess.run(
            [BINARY, "cluster", "status", "-o", "json", *key, "--server", servers], cwd=tmp_path, stdout=subprocess.PIPE
        )
        nodes[int(json.loads(status.stdout)["leader"]) - 1].kill()
        during = [shop.note.delay("during") for _ in range(20)]
        (tmp_path / "late.go").touch()
        assert sorted(map(get, during))[-1] == len(shop.notes("during")) == 20
        assert get(late) == "list of 1"
        with pytest.raises(WorkerLostError):
            get(early)
        assert (len(shop.notes("early")), len(shop.notes("late")), shop.notes("never")) == (1, 2, [])


def test_django_transaction_decides_whether_a_task_is_sent(tmp_path):
    (tmp_path / "site_settings.py").write_text(
        f"INSTALLED_APPS = ['dtask.django']\nDATABASES = {{'default': "
        f"{{'ENGINE': 'django.db.backends.sqlite3', 'NAME': '{tmp_path}/site.db'}}}}\n"
    )
    program = """
        import django
        from django.core.management import call_command
        from django.db import transaction
        from celery_tasks import note
        django.setup()
        call_command("migrate")
        for text in ("rolled back", "committed", "committed"):
            with transaction.atomic():
                note.apply_async(["orders", text], task_id="order-17")
                transaction.set_rollback(text == "rolled back")
    """
    with Scheduler() as scheduler:
        variables = environment(tmp_path, scheduler.address, broker_transport_options={"outbox": True})
        shop = load(variables)
        path = os.pathsep.join([str(tmp_path), str(HERE), os.environ.get("PYTHONPATH", "")])
        variables |= {"DJANGO_SETTINGS_MODULE": "site_settings", "PYTHONPATH": path}
        scheduler.stop()
        ended = run(variables, "-c", textwrap.dedent(program), command=[sys.executable])
        assert ended.returncode == 0, ended.stderr
        scheduler.start()
        with (
            worker(variables, "--pool", "threads", "--ignore-setting", "task_time_limit"),
            dtask.Client(scheduler.address) as client,
        ):
            until(lambda: len(shop.notes("orders")) == 2)
            assert (shop.notes("orders"), client.count(type="celery_tasks.note")) == (["committed"] * 2, 2)
