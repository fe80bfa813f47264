"""The outbox on real PostgreSQL and SQLite, with a real scheduler. test_outbox_kills.py adds random kills."""
# mypy: disable-error-code="untyped-decorator"

import asyncio
import logging
import random
import signal
import sqlite3
import subprocess
import threading
import time
import uuid
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from datetime import datetime, timedelta, timezone
from functools import partial
from pathlib import Path
from typing import Any

import psycopg
import psycopg.rows
import psycopg2  # type: ignore[import-untyped,unused-ignore]
import pytest
import sqlalchemy
import sqlalchemy.ext.asyncio
import sqlalchemy.orm
from outbox_support import BINARY, Cluster, cli, connect, exists, postgres, sql, until

import dtask
from dtask import outbox, testing
from dtask.outbox import batch, job
from dtask.outbox.batch import Batch
from dtask.outbox.database import Database
from dtask.outbox.relay import Relay, sweep
from dtask.outbox.table import Table, opened
from dtask.testing import Scheduler
from dtask.transport import finish
from dtask.v1 import types_pb2 as t


class Shop:
    """An app with an empty outbox. A test relays the rows itself, unless it starts a worker."""

    def __init__(self, url: str, server: str, **options: Any) -> None:
        self.url, self.app = url, dtask.App(server=server, **options)
        self.client, self.connection = self.app.client, connect(url)
        self.ran: list[str] = []
        sql(url, "DROP TABLE IF EXISTS dtask_outbox")
        for _ in range(2):
            outbox.create_table(self.connection)
        self.connection.commit()

        @self.app.task(f"echo-{uuid.uuid4()}")
        def echo(text: str = "") -> str:
            self.ran.append(text)
            return text

        self.echo = echo

    def add(self, text: str = "", **options: Any) -> dtask.Submitted[str]:
        submitted = outbox.submit(self.connection, self.echo.call(text), **options)
        self.connection.commit()
        return submitted

    def add_bytes(self, spec: bytes) -> None:
        finish(Table(Database(self.connection)).insert("foreign", spec))
        self.connection.commit()

    def add_old(self, text: str, tries: int, minutes: int, **options: Any) -> dtask.Submitted[str]:
        """A row that has been due for this long."""
        submitted, due_ms = self.add(text, **options), round(time.time() - 60 * minutes) * 1000
        last = "(SELECT max(seq) FROM dtask_outbox)"
        sql(self.url, f"UPDATE dtask_outbox SET tries = {tries}, due_ms = {due_ms} WHERE seq = {last}")
        return submitted

    def relay(self, client: dtask.Client | None = None) -> None:
        with opened(partial(connect, self.url)) as table:
            sweep(table, client or self.client, threading.Event())

    def relay_and_crash(self) -> None:
        """The relay dies after its submit, and its lease expires."""
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(Table, "delete", lambda *_: None)
            self.relay()
        self.expire()

    def expire(self) -> None:
        sql(self.url, "UPDATE dtask_outbox SET due_ms = 0")

    def rows(self) -> list[str | None]:
        """The reason of each row's error."""
        return [it and it.split(":")[0] for (it,) in sql(self.url, "SELECT error FROM dtask_outbox ORDER BY seq")]

    def close(self) -> None:
        self.connection.close()
        self.client.close()


@pytest.fixture(scope="module")
def pg() -> Iterator[str]:
    with postgres() as url:
        yield url


@pytest.fixture(params=["postgresql", "sqlite"])
def url(request: pytest.FixtureRequest, pg: str, tmp_path: Path) -> str:
    return pg if request.param == "postgresql" else str(tmp_path / "shop.db")


@pytest.fixture
def shop(url: str, dtask_scheduler: Scheduler) -> Iterator[Shop]:
    with closing(Shop(url, dtask_scheduler.address)) as made:
        yield made


@pytest.fixture
def pg_shop(pg: str, dtask_scheduler: Scheduler) -> Iterator[Shop]:
    with closing(Shop(pg, dtask_scheduler.address)) as made:
        yield made


def alchemy(url: str, driver: str = "psycopg") -> str:
    return url.replace("postgresql:", f"postgresql+{driver}:") if "://" in url else f"sqlite:///{url}"


def engine(url: str) -> Any:
    return sqlalchemy.create_engine(alchemy(url), poolclass=sqlalchemy.NullPool)


def with_dict_rows(url: str) -> Any:
    connection = connect(url)
    if isinstance(connection, sqlite3.Connection):
        connection.row_factory = sqlite3.Row
    else:
        connection.row_factory = psycopg.rows.dict_row
    return connection


DRIVERS: dict[str, Callable[[str], Any]] = {
    "rows with names": with_dict_rows,
    "psycopg2": lambda url: psycopg2.connect(url) if "://" in url else connect(url),
    "Connection": lambda url: engine(url).connect(),
    "Session": lambda url: sqlalchemy.orm.Session(engine(url)),
}


@pytest.mark.parametrize("driver", DRIVERS)
def test_only_a_committed_task_is_relayed(shop: Shop, driver: str) -> None:
    text = "'); DROP TABLE dtask_outbox; -- %s :name ? \0 é"
    with closing(DRIVERS[driver](shop.url)) as connection:
        lost = outbox.submit(connection, shop.echo.call("lost"))
        connection.rollback()
        kept = outbox.submit(connection, shop.echo.call(text))
        assert shop.rows() == []
        connection.commit()
    shop.add_bytes(b"\xff")
    with opened(partial(DRIVERS[driver], shop.url)) as table:
        sweep(table, shop.client, threading.Event())
        assert shop.rows() == ["FIELD_INVALID"]
    assert shop.client.get(kept.id).payload == {"text": text}
    assert not exists(shop.client, lost.id)


def test_asynchronous_connections(pg_shop: Shop, dtask_scheduler: Scheduler) -> None:
    shop = pg_shop

    async def main() -> None:
        pool = sqlalchemy.ext.asyncio.create_async_engine(alchemy(shop.url))
        connections = await psycopg.AsyncConnection.connect(shop.url), await pool.connect()
        for connection in (*connections, sqlalchemy.ext.asyncio.AsyncSession(pool)):
            with pytest.raises(TypeError, match="only submit_async"):
                outbox.submit(connection, shop.echo.call())
            await outbox.submit_async(connection, shop.echo.call("lost"))
            await connection.rollback()
            kept = await outbox.submit_async(connection, shop.echo.call("kept"))
            await connection.commit()
            await connection.close()
            assert await kept == "kept"
        await pool.dispose()
        with pytest.raises(TypeError, match="is blocking"):
            await outbox.submit_async(shop.connection, shop.echo.call())

    outbox.install(shop.app, partial(connect, shop.url))
    with dtask_scheduler.working(shop.app):
        asyncio.run(main())
    assert shop.ran == ["kept"] * 3


def test_wrong_arguments_are_refused(pg_shop: Shop) -> None:
    for wrong in (engine(pg_shop.url), engine(pg_shop.url).raw_connection(), pg_shop.connection.cursor(), pg_shop.url):
        with pytest.raises(TypeError, match="the outbox cannot use a"):
            outbox.submit(wrong, pg_shop.echo.call())
    with pytest.raises(TypeError, match="needs a call"):
        outbox.submit(pg_shop.connection, pg_shop.echo)  # type: ignore[arg-type]
    with pytest.raises(TypeError, match="function that opens"):
        outbox.install(pg_shop.app, sqlite3.connect(":memory:"))  # type: ignore[arg-type]
    with pytest.raises(dtask.Invalid, match="PAYLOAD_TOO_LARGE"):
        pg_shop.add("x" * 1_100_000)
    with pytest.raises(ValueError, match="invalid duration"):
        pg_shop.add(delay="soon")
    assert pg_shop.rows() == []


def test_insert_refuses_the_same_names_as_the_cluster(pg_shop: Shop) -> None:
    chance, refusals = random.Random(1), 0

    def is_refused(submit: Callable[..., object], options: dict[str, Any]) -> bool:
        try:
            submit(pg_shop.echo.call(), **options)
        except dtask.Invalid:
            return True
        return False

    for number in range(200):
        text = "".join(chance.choices(["a", "Z", "7", ":", "-", " ", "é", "\n", "%", "'", "\x85", "b" * 62], k=3))
        option = chance.choice(["id", "name", "owner", "queue"])
        options = {option: f"{text}{number}" if option == "id" else text}
        refused = is_refused(partial(outbox.submit, pg_shop.connection), options)
        assert refused == is_refused(pg_shop.client.submit, options), options
        refusals += refused
    assert 30 < refusals < 170


def test_task_keeps_its_options_hooks_and_middleware(pg_shop: Shop) -> None:
    app, seen = pg_shop.app, []

    @app.task
    def report(outcome: dtask.Outcome) -> None: ...

    @app.task(queue="billing", delivery="at_most_once", on_failure=report)
    def charge() -> None: ...

    @app.submit_middleware
    def tag(submissions: Sequence[dtask.Submission], call_next: Callable[[], Any]) -> None:
        seen.append(submissions[0].id)
        submissions[0].tags["tenant"] = "7"
        call_next()

    before = datetime.now(timezone.utc)
    id = outbox.submit(pg_shop.connection, charge.call(), delay="1h").id
    after = datetime.now(timezone.utc)
    pg_shop.connection.commit()
    pg_shop.relay()
    task = pg_shop.client.get(id)
    stored = task.message
    assert (stored.queue, stored.on_failure, dict(stored.tags)) == ("billing", "report", {"tenant": "7"})
    assert stored.delivery == t.DELIVERY_AT_MOST_ONCE and seen == [id]
    assert task.next_run_at and before <= task.next_run_at - timedelta(hours=1) <= after


def test_large_value_is_stored_before_the_insert(url: str, dtask_scheduler: Scheduler, tmp_path: Path) -> None:
    with closing(Shop(url, dtask_scheduler.address, store=dtask.blobs.Folder(tmp_path / "store"))) as shop:
        submitted = shop.add("x" * 2_000_000)
        assert sql(url, "SELECT length(spec) FROM dtask_outbox")[0][0] < 1_000
        shop.relay()
        assert shop.client.get(submitted.id).payload == {"text": "x" * 2_000_000}


def test_refused_rows_block_no_other_and_can_be_requeued(shop: Shop, caplog: pytest.LogCaptureFixture) -> None:
    outbox.install(shop.app, partial(connect, shop.url))
    shop.add_bytes(b"\x0a\xff\xff")
    shop.add_bytes(t.TaskSpec(id="latin1", type="note").SerializeToString() + b"\x12\x01\xe9")
    shop.add_bytes(t.TaskSpec(type="without-an-id").SerializeToString())
    shop.add_bytes(t.TaskSpec(id="huge", type="huge", payload=b"x" * 5_000_000).SerializeToString())
    id = f"order-{uuid.uuid4()}"
    first, same, other = shop.add("a", id=id), shop.add("a", id=id), shop.add("b", id=id)
    large = [shop.add("x" * 900_000) for _ in range(6)]
    shop.relay()
    assert shop.rows() == [*["FIELD_INVALID"] * 3, "BATCH_TOO_LARGE", "ID_CONFLICT"]
    assert sum("was refused" in it.message and it.levelno == logging.ERROR for it in caplog.records) == 5
    assert all(exists(shop.client, it.id) for it in (first, same, *large))
    with pytest.raises(dtask.Conflict, match="stays in dtask_outbox"):
        other.result(30)
    shop.client.delete(id, cancel=True)
    sql(shop.url, f"UPDATE dtask_outbox SET error = NULL, due_ms = 0, tries = 0 WHERE task_id = '{id}'")
    shop.relay()
    assert shop.client.get(id).payload == {"text": "b"}


def test_result_waits_for_the_relay(shop: Shop, dtask_scheduler: Scheduler, monkeypatch: pytest.MonkeyPatch) -> None:
    submitted = shop.add("late")
    for read in (submitted.result, partial(shop.client.result, submitted)):
        with pytest.raises(TimeoutError, match="to be relayed"):
            read(0.1)
    outbox.install(shop.app, partial(connect, shop.url))
    monkeypatch.setattr(job, "COMMIT_SECONDS", 0.0)
    with pytest.raises(TimeoutError, match="to be relayed"):
        submitted.result(0.1)
    holder, merged = (shop.add(unique="key", delay="1h") for _ in range(2))
    rolled_back = outbox.submit(shop.connection, shop.echo.call())
    shop.connection.rollback()
    workflow = outbox.submit(shop.connection, dtask.steps(dtask.step("only", shop.echo.call("step"))))
    shop.connection.commit()
    with dtask_scheduler.working(shop.app):
        assert (submitted.result(30), workflow.result(30)) == ("late", "step")
    for absent in (merged, rolled_back):
        with pytest.raises(dtask.NotFound, match="neither in the outbox nor in the cluster"):
            absent.result(30)
    assert exists(shop.client, holder.id) and shop.rows() == []


@pytest.mark.parametrize("is_installed", [False, True])
def test_result_is_never_that_of_an_earlier_task_with_the_id(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_installed: bool
) -> None:
    monkeypatch.setattr(job, "COMMIT_SECONDS", 0.0)
    with Scheduler(clock=datetime.now(timezone.utc)) as scheduler:
        with closing(Shop(str(tmp_path / "shop.db"), scheduler.address)) as shop, scheduler.working(shop.app):
            if is_installed:
                outbox.install(shop.app, partial(connect, shop.url))
            count = shop.app.tasks[shop.echo.type].signature
            monkeypatch.setattr(count, "function", lambda text: f"{text} {shop.ran.append(text) or len(shop.ran)}")
            first = shop.add("a", id="order")
            shop.relay()
            assert first.result(30) == "a 1"
            repeat, other = (shop.add(it, id="order") for it in "ab")
            shop.relay()
            assert repeat.result(30) == "a 1"
            with pytest.raises(dtask.Conflict if is_installed else TimeoutError):
                other.result(0.2)
            scheduler.skip("2h")
            reused = outbox.submit(shop.connection, shop.echo.call("a"), id="order")
            with pytest.raises(dtask.NotFound if is_installed else TimeoutError):
                reused.result(0.2)
            shop.connection.commit()
            with pytest.raises(TimeoutError):
                reused.result(0.2)
            shop.relay()
            assert reused.result(30) == "a 2"


def test_slash_in_an_id_needs_the_namespace_of_the_token(tmp_path: Path) -> None:
    subprocess.run([BINARY, "cluster", "key", "key"], cwd=tmp_path, check=True)
    with closing(Cluster(tmp_path, 1, "--cluster-key", "key")) as cluster:
        for name, *scope in (("shop", "--namespace", "shop"), ("all",)):
            words = "token", "create", name, "--role", "submit", *scope, "--out", name, "--cluster-key", "key"
            cli(cluster.address, *words, cwd=tmp_path)
        with closing(Shop(str(tmp_path / "shop.db"), cluster.address, access=tmp_path / "shop")) as shop:
            assert shop.client.submit(shop.echo.call(), id="shop/order").id == "order"
            with dtask.Client(cluster.address, access=tmp_path / "all") as everywhere:
                # The token of a producer does not apply to its rows.
                for submit in (partial(everywhere.submit, shop.echo.call()), shop.add):
                    with pytest.raises(dtask.Invalid, match="would move the task to the queue 'shop/default'"):
                        submit(id="shop/other")


def test_relay_reconnects_and_waits_for_its_table(pg_shop: Shop, dtask_scheduler: Scheduler) -> None:
    shop, connections = pg_shop, []

    def counted() -> Any:
        connections.append(psycopg.connect(shop.url, application_name="relay"))
        return connections[-1]

    outbox.install(shop.app, counted)
    sql(shop.url, "DROP TABLE dtask_outbox")
    with dtask_scheduler.working(shop.app):
        until(lambda: len(connections) > 1)
        outbox.create_table(shop.connection)
        shop.add("first")
        until(lambda: shop.ran and not shop.rows())
        assert sql(shop.url, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'relay'")
        shop.add("second")
        until(lambda: shop.ran == ["first", "second"])
    until(lambda: all(it.closed for it in connections))


def test_row_that_commits_after_a_later_one_is_relayed(pg_shop: Shop) -> None:
    with closing(connect(pg_shop.url)) as slow:
        early = outbox.submit(slow, pg_shop.echo.call())
        late = pg_shop.add()
        pg_shop.relay()
        assert exists(pg_shop.client, late.id) and not exists(pg_shop.client, early.id)
        slow.commit()
    pg_shop.relay()
    assert exists(pg_shop.client, early.id)


def test_idle_relay_takes_no_write_lock_in_sqlite(dtask_scheduler: Scheduler, tmp_path: Path) -> None:
    with closing(Shop(str(tmp_path / "shop.db"), dtask_scheduler.address)) as shop:
        shop.connection.execute("BEGIN IMMEDIATE")
        with opened(lambda: sqlite3.connect(shop.url, timeout=0)) as table:
            assert not sweep(table, shop.client, threading.Event())


def test_row_waits_for_an_upstream_row_that_another_relay_holds(shop: Shop) -> None:
    upstream = shop.add()
    with opened(partial(connect, shop.url)) as table:
        assert table.claim(table.due(0), 600_000)
    downstream = shop.add(after_task=[upstream.id])
    shop.add(after_task=["unknown"])
    shop.relay()
    assert shop.rows() == [None, None, "UPSTREAM_UNKNOWN"]
    shop.expire()
    shop.relay()
    assert exists(shop.client, downstream.id) and shop.rows() == ["UPSTREAM_UNKNOWN"]


def test_relay_that_has_lost_its_lease_changes_nothing(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    submitted = shop.add()
    shop.add_bytes(b"\xff")
    with opened(partial(connect, shop.url)) as table:
        frozen, late = Batch(table, shop.client, 0), Batch(table, shop.client, 0)
        claimed = table.claim(frozen.rows, 600_000)
        assert len(claimed) == 2 and table.due(0) == []
        shop.expire()
        before = sql(shop.url, "SELECT tries, due_ms, error FROM dtask_outbox ORDER BY seq")
        table.postpone(claimed, 1_000)
        late.relay()
        assert sql(shop.url, "SELECT tries, due_ms, error FROM dtask_outbox ORDER BY seq") == before
        claim = Table.claim

        def claim_and_freeze(*arguments: Any) -> Any:
            monkeypatch.setattr(batch, "LEASE_SECONDS", 1e-9)
            return claim(*arguments)

        monkeypatch.setattr(Table, "claim", claim_and_freeze)
        Batch(table, shop.client, 0).relay()
    assert sql(shop.url, "SELECT tries FROM dtask_outbox ORDER BY seq") == [(2,), (1,)]
    assert not exists(shop.client, submitted.id)


def test_deleted_task_is_not_submitted_again(pg_shop: Shop) -> None:
    ids = [pg_shop.add(id=id).id for id in (None, f"order-{uuid.uuid4()}")]
    pg_shop.relay_and_crash()
    for id in ids:
        pg_shop.client.delete(id, cancel=True)
    pg_shop.relay()
    assert pg_shop.rows() == [] and not any(exists(pg_shop.client, id) for id in ids)


def test_repeat_is_recognized_after_the_cluster_has_forgotten_its_id(pg: str) -> None:
    with Scheduler(clock=datetime.now(timezone.utc) - timedelta(hours=3)) as scheduler:
        with closing(Shop(pg, scheduler.address)) as shop, scheduler.working(shop.app):
            jobs = [shop.add("generated"), shop.add("deleted"), shop.add("chosen", id="order-17")]
            shop.relay_and_crash()
            assert [it.result(30) for it in jobs] == ["generated", "deleted", "chosen"]
            shop.client.delete(jobs[1].id)
            scheduler.skip("3h")
            shop.relay()
            # The application could have reused its own id by now.
            assert shop.rows() == ["OUTCOME_UNKNOWN"]

            cli(scheduler.address, "cluster", "settings", "--dedup-ids-max", "10")
            evicted = shop.add("evicted", id="order-18")
            shop.relay_and_crash()
            for each in (evicted, *shop.client.submit_many([shop.echo.call()] * 50)):
                each.result(30)
            scheduler.skip("1m")
            shop.relay()
            scheduler.skip("1s")
            assert sorted(filter(None, shop.ran)) == ["chosen", "deleted", "evicted", "generated"]
            assert shop.rows() == ["OUTCOME_UNKNOWN"]


def test_row_is_refused_if_history_may_have_dropped_its_task(url: str, dtask_scheduler: Scheduler) -> None:
    """The TypeScript SDK has the same cases, here and in the next test."""
    with closing(Shop(url, dtask_scheduler.address)) as shop:
        sent = [shop.add_old("", 1, 180), shop.add_old("", 1, 180, retain="7d")]
        sent += [shop.add_old("", 0, 180, retain="1h"), shop.add_old("", 1, 40, retain="1h")]
        refused = [shop.add_old("", 1, 55, retain="1h")]
        shop.relay()
        cli(dtask_scheduler.address, "cluster", "settings", "--retain", "2h")
        sent += [shop.add_old("", 1, 100), shop.add_old("", 1, 180, retain="forever")]
        refused += [shop.add_old("", 1, 180)]
        shop.relay()
        cli(dtask_scheduler.address, "cluster", "settings", "--reset", "retain")
        assert shop.rows() == ["OUTCOME_UNKNOWN"] * 2
        assert all(exists(shop.client, it.id) for it in sent) and not any(exists(shop.client, it.id) for it in refused)


def test_restored_row_is_told_from_one_that_reuses_an_id(pg: str) -> None:
    with Scheduler(clock=datetime.now(timezone.utc) - timedelta(hours=3)) as scheduler:
        with closing(Shop(pg, scheduler.address)) as shop, scheduler.working(shop.app):
            ids = {"restored": uuid.uuid4(), "restored own": "a", "reused": uuid.uuid4(), "reused own": "b"}
            for text, id in ids.items():
                shop.client.submit(shop.echo.call(text), id=str(id)).result(30)
            probe = partial(shop.client.submit, dtask.call("probe"), id="probe")
            shop.client.cancel(probe().id)
            scheduler.skip("3h")
            # The cluster frees ids in the background, oldest first.
            until(lambda: probe().created)
            shop.add("restored", id=str(ids["restored"]))
            shop.add("restored own", id="a")
            sql(pg, "UPDATE dtask_outbox SET due_ms = due_ms - 3 * 3600000")
            # The earlier task does not show that this row was sent.
            shop.add_old("reused", 1, 1, id=str(ids["reused"]))
            shop.add_old("reused own", 0, 60, id="b")
            shop.relay()
            refused = sql(pg, "SELECT task_id, left(error, 15) FROM dtask_outbox ORDER BY seq")
            assert refused == [("a", "OUTCOME_UNKNOWN"), (str(ids["reused"]), "OUTCOME_UNKNOWN")]
            for id in ids.values():
                shop.client.wait(str(id), 30)
            assert sorted(shop.ran) == sorted([*ids, "reused own"])


def test_failing_resends_do_not_renew_a_row_that_history_cannot_settle(url: str, tmp_path: Path) -> None:
    with closing(Cluster(tmp_path, 1, "--history", "none")) as cluster, closing(Shop(url, cluster.address)) as shop:
        old, recent = shop.add(), shop.add()
        with opened(partial(connect, url)) as table:
            table.claim(table.due(0), 0)
            sql(url, "UPDATE dtask_outbox SET first_try_ms = first_try_ms - 40 * 60000")
            sql(url, f"UPDATE dtask_outbox SET first_try_ms = first_try_ms - 15 * 60000 WHERE task_id = '{old.id}'")
            assert len(table.claim(table.due(0), 0)) == 2
        shop.relay()
        assert (shop.rows(), exists(shop.client, recent.id)) == (["OUTCOME_UNKNOWN"], True)


def test_repeat_waits_while_history_is_unavailable(pg: str, tmp_path: Path) -> None:
    absent = f"postgres://shop@/absent?host={pg.partition('host=')[2]}"
    with closing(Cluster(tmp_path, 1, "--history", absent)) as cluster, closing(Shop(pg, cluster.address)) as shop:
        shop.add()
        sql(pg, "UPDATE dtask_outbox SET tries = 1, due_ms = 7")
        fresh = shop.add()
        shop.relay()
        assert sql(pg, "SELECT tries, due_ms, error FROM dtask_outbox") == [(1, 7, None)]
        assert exists(shop.client, fresh.id)


def test_rows_survive_an_unreachable_cluster(pg_shop: Shop, dtask_scheduler: Scheduler) -> None:
    submitted = pg_shop.add()
    dtask_scheduler.signal(signal.SIGSTOP)
    try:
        for _ in range(2):
            with dtask.Client(dtask_scheduler.address, patience=0.2) as impatient, pytest.raises(dtask.DTaskError):
                pg_shop.relay(impatient)
            pg_shop.expire()
            pg_shop.add()
    finally:
        dtask_scheduler.signal(signal.SIGCONT)
    # The outage leaves only the first batch in doubt.
    assert sql(pg_shop.url, "SELECT tries FROM dtask_outbox ORDER BY seq") == [(1,), (0,), (0,)]
    pg_shop.relay()
    assert pg_shop.rows() == [] and exists(pg_shop.client, submitted.id)


def test_secured_cluster_without_history(pg: str, tmp_path: Path) -> None:
    subprocess.run([BINARY, "cluster", "key", "key"], cwd=tmp_path, check=True)
    with closing(Cluster(tmp_path, 1, "--cluster-key", "key", "--history", "none")) as cluster:
        admin = partial(cli, cluster.address, cwd=tmp_path)
        for name, *scope in (("submit", "--type", "allowed"), ("worker",)):
            admin("token", "create", name, "--role", name, *scope, "--out", name, "--cluster-key", "key")
        with closing(Shop(pg, cluster.address, access=tmp_path / "submit")) as shop:
            shop.add("forbidden")
            allowed = outbox.submit(shop.connection, dtask.call("allowed"))
            shop.connection.commit()
            # A wrong token is no fault of the rows.
            with dtask.Client(cluster.address, access=tmp_path / "worker") as wrong, pytest.raises(dtask.Denied):
                shop.relay(wrong)
            assert shop.rows() == [None, None]
            shop.expire()
            shop.relay()
            assert shop.rows() == ["FORBIDDEN"] and exists(shop.client, allowed.id)
            shop.add_old("", 1, 55)
            shop.relay()
            assert shop.rows() == ["FORBIDDEN", "OUTCOME_UNKNOWN"]


def test_full_namespace_blocks_no_other(pg: str, monkeypatch: pytest.MonkeyPatch) -> None:
    with Scheduler() as scheduler, closing(Shop(pg, scheduler.address)) as shop:
        cli(scheduler.address, "cluster", "settings", "--namespace-quota", "full=1MiB")
        with monkeypatch.context() as patch:
            patch.setenv("DTASK_NAMESPACE", "full")
            jobs = [outbox.submit(shop.connection, shop.echo.call("x" * 10_000)) for _ in range(600)]
        other = shop.add()
        # Each postponed row is due again immediately.
        monkeypatch.setattr(batch, "RETRY_MS_MAX", 0)
        shop.relay()
        assert set(shop.rows()) == {None} and len(shop.rows()) > 200
        assert exists(shop.client, other.id) and exists(shop.client, f"full/{jobs[0].id}")


def test_stand_ins_get_the_task_without_a_row(pg_shop: Shop) -> None:
    with testing.inline(pg_shop.app):
        assert pg_shop.add("now").result() == "now"
    with testing.capture(pg_shop.app) as captured:
        pg_shop.add("later")
    assert len(captured) == 1 and pg_shop.ran == ["now"] and pg_shop.rows() == []


def test_relay_gives_no_real_row_to_a_stand_in(pg_shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    pg_shop.add()
    stop = threading.Event()
    monkeypatch.setattr(stop, "wait", lambda _: stop.set())
    with testing.capture(pg_shop.app) as captured:
        Relay(pg_shop.app, partial(connect, pg_shop.url))._run(pg_shop.client, stop)
    assert captured == [] and pg_shop.rows() == [None]
