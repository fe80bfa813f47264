"""The backend in a Django project on a secured cluster. test_django_tasks.py runs this file in a process of its own."""
# mypy: disable-error-code="untyped-decorator"

import json
import os
import random
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from datetime import datetime, timedelta, timezone
from hashlib import sha256
from importlib import import_module
from pathlib import Path
from typing import Any

import django
import pytest
from django.core.exceptions import ImproperlyConfigured
from django.core.files.base import ContentFile
from django.core.files.storage import FileSystemStorage, Storage
from django.core.management import CommandError, call_command
from django.db import connections, transaction
from django.test import override_settings
from outbox_support import BINARY, Cluster, cli, until

import dtask
import dtask.testing
from dtask.django import StorageStore
from dtask.v1.worker_pb2 import AttemptAssignment

django.setup()
api, tasks, reports = map(import_module, ("dtask.django.api", "store.tasks", "store.reports"))
Backend = dtask.django.Backend
FOLDER = Path(os.environ["PROJECT_FOLDER"])
DATA = b"a large value"
KEY = sha256(DATA).hexdigest()
NAME = f"dtask/{KEY[:2]}/{KEY}"


@contextmanager
def working(*options: str) -> Iterator[None]:
    line = [sys.executable, "-m", "django", "dtask_worker", "--access", str(FOLDER / "worker"), *options]
    with subprocess.Popen(line) as worker:
        try:
            yield
        finally:
            worker.terminate()
    assert worker.returncode == 0


@pytest.fixture(scope="module", autouse=True)
def project() -> Iterator[None]:
    subprocess.run([BINARY, "cluster", "key", "key"], cwd=FOLDER, check=True)
    with closing(Cluster(FOLDER, 1, "--cluster-key", "key", "--history", "sqlite:history.db")) as cluster:
        for role in ("submit", "worker"):
            cli(
                cluster.address,
                "token",
                "create",
                role,
                "--role",
                role,
                "--out",
                role,
                "--cluster-key",
                "key",
                cwd=FOLDER,
            )
        os.environ["DTASK_ACCESS"] = str(FOLDER / "submit")
        for database in connections:
            call_command("migrate", database=database, verbosity=0)
        with working("--processes", "1", "--name", "pool"):
            yield


def finished(result: Any) -> Any:
    until(lambda: result.refresh() or result.is_finished)
    return result


def stored(result: Any) -> dtask.Task:
    client: dtask.Client = result.task.get_backend().app.client
    return client.get(result.id)


def test_result_of_a_task() -> None:
    result = tasks.echo.using(queue_name="mail", priority=7).enqueue(1, (2, b"3"), name="é")
    assert (result.status, result.attempts, result.started_at) == ("READY", 0, None)
    assert finished(result).return_value == [[1, [2, "3"]], {"name": "é"}]
    assert result.enqueued_at <= result.started_at == result.last_attempted_at <= result.finished_at
    again = tasks.echo.get_result(result.id)
    assert (again.task.queue_name, again.task.priority, again.worker_ids, again.errors) == ("mail", 7, ["pool"], [])
    assert (stored(result).type, stored(result).queue) == ("store.tasks.echo", "mail")
    assert (stored(result).message.max_retries, stored(result).message.lost_retries) == (0, 3)
    assert finished(tasks.double.enqueue(4)).return_value == 8


def test_json_values_arrive_unchanged() -> None:
    chance = random.Random(1)

    def value(depth: int) -> Any:
        texts = ["", "$type", "dtask-blob:sha256:0:0", '\0\n"\\', "\U0001f600", "__proto__"]
        if depth and chance.random() < 0.7:
            items = [value(depth - 1) for _ in range(chance.randrange(4))]
            return items if chance.random() < 0.5 else {chance.choice(texts): it for it in items}
        return chance.choice([None, True, 0, -1, 2**70, 0.1, 1e300, 3.0, *texts])

    values = [value(3) for _ in range(200)] + ["x" * 2_000_000]
    result = finished(tasks.echo.enqueue(*values))
    assert json.dumps(result.return_value[0]) == json.dumps(tasks.echo.get_result(result.id).args) == json.dumps(values)
    assert len(list(FOLDER.glob("media/dtask/??/*"))) == 2
    for wrong in (object(), float("nan")):
        with pytest.raises((TypeError, ValueError)):
            tasks.echo.enqueue(wrong)


def test_failure_is_reported_and_not_retried() -> None:
    results = tasks.fail.enqueue("\U0001f600" * 5_000 + "end"), tasks.unserializable.enqueue(), tasks.leave.enqueue()
    for result, kind in zip(results, (KeyError, TypeError, SystemExit), strict=True):
        assert (finished(result).status, result.attempts) == ("FAILED", 1)
        assert [it.exception_class for it in result.errors] == [kind]
    assert results[0].errors[0].traceback.endswith("\U0001f600end'\n")
    assert results[1].errors[0].traceback.startswith("Traceback")
    assert finished(tasks.echo.enqueue("break the receiver")).status == "SUCCESSFUL"


def test_crash_of_the_process_is_reported() -> None:
    result = finished(tasks.crash.enqueue())
    assert (result.status, [it.exception_class for it in result.errors]) == ("FAILED", [dtask.Fail])
    assert "exited with status 1" in result.errors[0].traceback


def test_task_outside_a_tasks_module_runs() -> None:
    result = finished(reports.hidden.enqueue())
    assert (result.return_value, stored(result).message.name) == ("found", "store.reports.hidden")


def test_task_that_a_worker_cannot_import_is_refused_or_fails() -> None:
    with pytest.raises(api.InvalidTask, match="could not import the task as store.reports.plain"):
        api.tasks.task(reports.plain).enqueue()
    client = api.tasks.default_task_backend.app.client
    message = stored(reports.hidden.enqueue()).payload
    for path, error in (("store.removed.task", "No module named"), ("store.reports.plain", "does not point to a Task")):
        with pytest.raises(dtask.TaskFailed, match=error):
            client.submit(dtask.call("django.tasks", **{**message, "task": path}), retries=0).result(60)


def test_unknown_results_do_not_exist() -> None:
    foreign = api.tasks.default_task_backend.app.client.submit(dtask.call("foreign", task=1)).id
    for alias in api.tasks.task_backends:
        for id in ("absent", "", "no such id", "a/b/c", "'\0", "x" * 500, foreign):
            with pytest.raises(api.exceptions.TaskResultDoesNotExist):
                api.tasks.task_backends[alias].get_result(id)


def test_priorities_keep_their_order() -> None:
    with dtask.testing.capture(api.tasks.default_task_backend.app) as captured:
        for priority in range(-100, 101):
            tasks.echo.using(priority=priority).enqueue()
    mapped = [it.message.priority for it in captured]
    assert mapped == sorted(mapped) and set(mapped) == set(range(10)) and mapped[99:102] == [4, 5, 6]


def test_deferred_task_waits_and_can_be_cancelled() -> None:
    due = datetime(2100, 1, 1, tzinfo=timezone.utc)
    result = tasks.echo.using(run_after=due).enqueue()
    with override_settings(USE_TZ=False):
        in_tokyo = (due + timedelta(hours=9)).replace(tzinfo=None)
        naive = tasks.echo.using(run_after=in_tokyo).enqueue()
        assert tasks.echo.get_result(naive.id).task.run_after == in_tokyo
    assert stored(result).next_run_at == stored(naive).next_run_at == due
    assert tasks.echo.get_result(result.id).status == "READY"
    api.tasks.default_task_backend.app.client.cancel(result.id)
    assert finished(result).status == "FAILED" and result.errors[0].exception_class is dtask.TaskFailed


def test_inline_runs_a_task_and_sends_its_signals() -> None:
    seen = []

    def record(sender: type, task_result: Any, **_: object) -> None:
        seen.append((sender, task_result.status))

    for signal in (api.signals.task_enqueued, api.signals.task_started, api.signals.task_finished):
        signal.connect(record)
    with dtask.testing.inline(api.tasks.task_backends["sqlite"].app), transaction.atomic():
        result = tasks.double.using(backend="sqlite", queue_name="sqlite").enqueue(2)
        assert finished(result).return_value == 4
        assert sorted(seen) == [(Backend, "READY"), (Backend, "RUNNING"), (Backend, "SUCCESSFUL")]
        failed = finished(tasks.fail.using(backend="sqlite", queue_name="sqlite").enqueue("a"))
        assert failed.errors[0].exception_class is KeyError


def test_task_in_a_namespace_has_the_id_that_enqueue_returned() -> None:
    with dtask.testing.capture(api.tasks.default_task_backend.app) as captured:
        id = tasks.fail_with_attempt.enqueue().id
    assignment = AttemptAssignment(task_id=f"team/{id}", attempt=1, payload=captured[0].message.payload)
    with pytest.raises(KeyError, match=f"^'{id} 1'$"):
        import_module("dtask.django.handler")._run(dtask.Context.of(assignment, 0, print))


@pytest.mark.parametrize(("alias", "database"), [("sqlite", "default"), ("postgres", "postgres")])
def test_outbox_follows_the_transaction(alias: str, database: str) -> None:
    echo, fail = (it.using(backend=alias, queue_name=alias) for it in (tasks.echo, tasks.fail_with_attempt))
    with transaction.atomic(database):
        kept, refused, failing = echo.enqueue("100%"), echo.enqueue(), fail.enqueue()
        with suppress(KeyError), transaction.atomic(database):
            lost = echo.enqueue()
            assert echo.get_result(lost.id).status == "READY"
            raise KeyError
    with connections[database].cursor() as cursor:
        cursor.execute("UPDATE dtask_outbox SET error = 'FORBIDDEN: no' WHERE task_id = %s", [refused.id])
    assert echo.get_result(kept.id).args == ["100%"]
    assert (finished(refused).status, refused.errors[0].traceback) == ("FAILED", "FORBIDDEN: no")
    with working("--backend", alias):
        assert finished(kept).return_value == [["100%"], {}]
        last_lines = [it.traceback.splitlines()[-1] for it in finished(failing).errors]
        assert last_lines == [f"KeyError: '{failing.id} {it}'" for it in ([1, 2] if alias == "postgres" else [1])]
    with pytest.raises(api.exceptions.TaskResultDoesNotExist):
        lost.refresh()
    call_command("migrate", "dtask", "zero", database=database, verbosity=0)
    assert "dtask_outbox" not in connections[database].introspection.table_names()
    call_command("migrate", database=database, verbosity=0)


def test_other_databases_get_no_table_and_no_outbox(monkeypatch: pytest.MonkeyPatch) -> None:
    call_command("migrate", "dtask", "zero", verbosity=0)
    monkeypatch.setattr(connections["default"], "vendor", "mysql")
    call_command("migrate", verbosity=0)
    assert "dtask_outbox" not in connections["default"].introspection.table_names()
    with pytest.raises(ImproperlyConfigured, match="does not support mysql"):
        Backend("other", {"OPTIONS": {"outbox": True}})


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"sever": "a"}, "unknown option 'sever'"),
        ({"outbox": "absent"}, "alias of DATABASES"),
        ({"store": "absent"}, "alias of STORAGES"),
        ({"store": True}, "must name a private storage"),
        ({"store": 3}, "lacks put"),
        ({"task_options": {"retry": 1}}, "unknown option 'retry'"),
        ({"task_options": {"timeout": "soon"}}, "invalid duration"),
        ({"task_options": {"queue": "a"}}, "cannot set 'queue'"),
    ],
)
def test_wrong_option_is_refused_by_name(options: dict[str, Any], error: str) -> None:
    with pytest.raises(ImproperlyConfigured, match=error):
        Backend("other", {"OPTIONS": options})


def test_checks_find_settings_that_would_fail_later() -> None:
    def problems(**options: object) -> list[str]:
        return [it.id for it in Backend("default", {"OPTIONS": options}).check()]

    assert (problems(outbox="postgres", store="default"), problems(outbox=True)) == ([], ["dtask.W001"])
    with override_settings(MEDIA_ROOT="", INSTALLED_APPS=["store"]):
        assert problems(outbox="postgres", store="default") == ["dtask.E001", "dtask.E002"]


def test_result_that_is_too_large_is_not_signalled_as_a_success() -> None:
    statuses = []

    def receive(task_result: Any, **_: object) -> None:
        statuses.append(task_result.status)

    api.signals.task_finished.connect(receive)
    task = tasks.repeat.using(backend="postgres", queue_name="postgres")
    with dtask.testing.inline(task.get_backend().app):
        task.enqueue("x", 2_000_000)
    assert statuses == ["FAILED"]


def test_worker_refuses_wrong_arguments() -> None:
    for options, error in ((["--backend", "absent"], "does not use"), (["--queue", "mial"], "no queue 'mial'")):
        with pytest.raises(CommandError, match=error):
            call_command("dtask_worker", *options)


def renaming_storage(files: dict[str, bytes], suffix: str = "") -> Any:
    """Like most storages, it chooses another name if one is taken."""

    class Renaming(Storage):  # type: ignore[misc]
        def _save(self, name: str, content: Any) -> str:
            files[name + suffix] = content.read()
            return name + suffix

        def _open(self, name: str, _mode: str) -> Any:
            return ContentFile(files[name])

        def exists(self, name: str) -> bool:
            return name in files

        def delete(self, name: str) -> None:
            files.pop(name, None)

    return Renaming()


@pytest.mark.parametrize("before", [{}, {NAME: DATA}, {NAME: DATA[:3]}], ids=["absent", "complete", "partial"])
def test_storage_ends_with_one_complete_file(before: dict[str, bytes], tmp_path: Path) -> None:
    files = dict(before)
    for name, data in before.items():
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).write_bytes(data)
    for storage in (renaming_storage(files), FileSystemStorage(tmp_path)):
        store = StorageStore(storage)
        assert store.get(KEY) == before.get(NAME)
        store.put(KEY, DATA)
        assert store.get(KEY) == DATA
    assert files == {NAME: DATA} and [it for it in tmp_path.rglob("*") if it.is_file()] == [tmp_path / NAME]


def test_storage_that_always_renames_is_refused() -> None:
    files: dict[str, bytes] = {}
    with pytest.raises(OSError, match="keeps the names"):
        StorageStore(renaming_storage(files, ".1")).put(KEY, DATA)
    assert files == {}
