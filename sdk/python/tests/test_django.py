"""Database connections around attempts. The Django example covers worker setup and submits on commit."""

from collections.abc import Iterator
from typing import Any

import pytest
from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import connections, transaction

import dtask
import dtask.django
from dtask.testing import Scheduler, run

app = dtask.App()
dtask.django.install(app)
used: list[Any] = []


def query() -> None:
    connections["default"].ensure_connection()
    used.append(connections["default"])


@app.task
def regular() -> None:
    query()


@app.task(retries=0)
async def failing() -> None:
    await sync_to_async(query)()
    raise KeyError("missing")


@app.durable
async def durable(flow: dtask.Flow) -> None:
    await flow.step("query", query)


@pytest.fixture(scope="module", autouse=True)
def database(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    file = tmp_path_factory.mktemp("django") / "db"
    settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": file}})
    app.load()
    yield
    connections.close_all()


def test_connection_is_closed_after_each_attempt() -> None:
    assert (run(regular).outcome, run(failing).error) == ("succeeded", "KeyError: 'missing'")
    assert [connection.connection for connection in used] == [None, None]


def test_connection_of_a_regular_step_is_closed(dtask_scheduler: Scheduler, dtask_client: dtask.Client) -> None:
    with dtask_scheduler.working(app):
        dtask_client.submit(durable.call()).result(30)
    assert used.pop().connection is None


def test_wrong_option_raises_before_the_commit() -> None:
    with transaction.atomic():
        with pytest.raises(ValueError, match="invalid duration 'soon'"):
            dtask.django.submit_on_commit(regular.call(), delay="soon")
        with pytest.raises(dtask.Invalid, match="the slash in the id"):
            dtask.django.submit_on_commit(regular.call(), id="invoice/42")
        assert not connections["default"].run_on_commit
