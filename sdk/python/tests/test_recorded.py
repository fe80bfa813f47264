"""The current SDK and binary continue from the data that each release has stored. See recorded/__init__.py."""

import json
import tarfile
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, closing
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from outbox_support import postgres, sql, until
from recorded import LARGE, LATER, START, celery_app, django_app, flows, outbox_rows, values

import dtask
from dtask.testing import Scheduler

ARCHIVES = sorted(Path(__file__).with_name("recorded").glob("*.tar.xz"))
assert ARCHIVES
PATIENCE = 60


@pytest.fixture(params=ARCHIVES, ids=lambda it: it.name.partition(".")[0])
def scheduler(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Scheduler]:
    """A node on the recorded data directory. The other recorded files are beside its log."""
    with closing(Scheduler(clock=START)) as scheduler:
        with tarfile.open(request.param) as tar:
            tar.extractall(scheduler.log.parent, filter="data")
        monkeypatch.setenv("DTASK_SERVER", scheduler.address)
        monkeypatch.setenv("DTASK_STORE", str(scheduler.log.parent / "store"))
        yield scheduler.start()


def shown(found: dict[str, Any]) -> dict[str, str]:
    """Unlike equality, this tells types, time zones and the digits of a Decimal apart."""
    return {name: repr(sorted(it) if type(it) is set else it) + repr(type(it)) for name, it in found.items()}


@pytest.mark.parametrize(("mode", "is_checked"), [("exact", True), ("default", True), ("default", False)])
def test_values_are_read_as_they_were_stored(scheduler: Scheduler, mode: str, is_checked: bool) -> None:
    program = values.Program(mode, is_checked)
    expected = shown({name: case.arrives for name, case in program.cases.items()})
    with program.app.client as client:
        # Repeating an id returns a handle that reads the result by its annotation.
        jobs = {name: client.submit(task.call(), id=task.type) for name, task in program.givers.items()}
        assert not any(job.created for job in jobs.values())
        assert shown({name: job.result(PATIENCE) for name, job in jobs.items()}) == expected
        with scheduler.working(program.app):
            scheduler.skip("2h")
        assert client.result(program.journal.type, timeout=0) is None
    assert shown(program.arguments) == expected
    assert shown(program.saved) == {name: it for name, it in expected.items() if name not in values.NOT_SAVED}
    journaled = {name: it for name, it in expected.items() if name not in values.NOT_IN_JOURNALS}
    assert shown(program.step_results) == journaled
    assert program.steps_run == []


def passes(index: int, name: str) -> list[str]:
    """The effects of one pass of `flows.inputs`."""
    invoice = [f"pay {index + 1} on 2026-01-02", f"send {index + 1}", f"partial {index}"]
    row = [f"{form} {name}" for form in ("field", "index", "default", "object")]
    return [*invoice, *row, f"upload {index}", "any", f"close {index}"]


def test_unfinished_journals_finish_without_repeating_a_step(scheduler: Scheduler) -> None:
    recorded = json.loads((scheduler.log.parent / "effects.json").read_text())
    generated, key, child = recorded["generated"][0], recorded["interrupted"][1], recorded["children"][2]
    declined = "recorded.flows.Declined"
    # For each task: its result or the class of its error, its effects in the recording, and its later effects.
    expected: dict[str, tuple[Any, list[str], list[str]]] = {
        "inputs": ("2.20", [*passes(0, "Ada"), *passes(1, "Bob")[:-1]], ["close 1"]),
        "generated": (generated, [generated], []),
        "loop": ("4.00", ["bill 1", "bill 2", "bill 3", "count 1", "count 2"], ["bill 4"]),
        "failed_step": (declined, ["declined"], []),
        "retried_step": ("connected", ["connect"], ["connect"]),
        "interrupted": (5, ["reserve", key], [key]),
        "events": ([2026, "timed out", "yes", {"a": 1}], [], []),
        "children": (["4", declined, child, "nested after"], ["price pen", "declined", child], ["nested after"]),
        "maps": ("2 9 4", ["price a", "price pen"], ["price slow ink"]),
        "races": (["fast 4", "slow 9"], ["price pen"], ["price slow ink"]),
        "compensated": (declined, [], ["undo large larg", "undo hotel"]),
        "compensating": (declined, ["undo last"], ["undo slow", "undo first"]),
        "large": ([True] * 4, ["step", "echo"], []),
    }
    flows.effects.clear()
    with dtask.Client() as client:
        assert [id for id in expected if client.get(id).status in ("succeeded", "failed")] == []
        client.send("events", "approval", "yes")
        client.send(child, "go")
        with scheduler.working(flows.app):
            scheduler.skip("2h")

        def outcome(id: str) -> Any:
            try:
                return client.result(id, timeout=0)
            except dtask.TaskFailed as error:
                return error.error_class

        assert {id: (outcome(id), recorded.get(id, []), flows.effects[id]) for id in expected} == expected


@pytest.mark.parametrize("vendor", outbox_rows.SUBMITTED_IDS)
def test_outbox_rows_are_relayed_once(scheduler: Scheduler, vendor: str) -> None:
    shop, url = outbox_rows.Shop(), str(scheduler.log.parent / "outbox.db")
    with ExitStack() as stack:
        client = stack.enter_context(shop.app.client)
        if vendor == "postgresql":
            url = stack.enter_context(postgres())
            sql(url, (scheduler.log.parent / "outbox.sql").read_text())
        specs = dict(sql(url, "SELECT task_id, spec FROM dtask_outbox"))
        # Release 0.4.0 marked a task that has one of its newer options.
        assert b"needs_dtask_0.3.0" in specs[f"{vendor}-unique"]
        shop.relay(url)
        [(left, error)] = sql(url, "SELECT task_id, error FROM dtask_outbox")
        assert (left, error.partition(":")[0]) == (f"{vendor}-refused", "UPSTREAM_UNKNOWN")
        plain, unique = (client.get(f"{vendor}-{it}").message for it in ("plain", "unique"))
        assert (plain.priority, plain.max_retries, plain.tags) == (7, 1, {"team": "shop"})
        assert (plain.next_run_at, unique.unique, unique.notify) == (LATER.timestamp() * 1e6, vendor, {})
        # The current SDK's form of a recorded row is the same task.
        id = outbox_rows.SUBMITTED_IDS[vendor]
        assert not client.submit(shop.bill.call(Decimal(1), ""), id=id, at=LATER, lost_retries=2).created
        with scheduler.working(shop.app):
            scheduler.skip("2h")
    # The cluster has the first row of both databases.
    bills = [(Decimal(it), LARGE if it == 3 else "") for it in (1, 1, 2, 3, 4, 5, 6, 7)]
    assert Counter(shop.calls) == Counter([*bills, "succeeded"])


def test_celery_messages_run(scheduler: Scheduler) -> None:
    expected = [
        "['first', 0] {}",
        "['changed', 1] {}",
        r"[Decimal('1.10'), datetime.datetime(2026, 1, 2, 0, 0), b'\xff'] {'key': 'Zo\xeb'}",
        "[{1}, (2,)] {}",
        "['compressed'] {}",
        f"[{len(LARGE)}] {{}}",
        "['chain', 'head'] {}",
        "[2, 'tail'] {}",
    ]
    with celery_app.worker(notes := scheduler.log.parent / "celery.txt"):
        until(lambda: len(notes.read_text().splitlines()) > 1)
        scheduler.skip("1m")
    assert sorted(notes.read_text().splitlines()) == sorted(expected)


def test_django_tasks_run_and_keep_their_results(scheduler: Scheduler) -> None:
    large = {"large": LARGE}
    assert json.loads(django_app.run("report", scheduler.log.parent)) == [
        [0, [1], large, [[1], large]],
        [0, [], {}, ["builtins.KeyError"]],
        [10, ["Zoë"], large, [["Zoë"], large]],
    ]
