"""While the history database is down, a read that could miss finished tasks raises."""

from collections.abc import Iterator
from contextlib import ExitStack, closing

import pytest
from outbox_support import Cluster, postgres, until

import dtask
from dtask.v1 import task_pb2 as w


@pytest.fixture(scope="module")
def client(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dtask.Client]:
    """The task `old` is only in the lost database, and `waiting` is in memory."""
    with ExitStack() as database:
        url = database.enter_context(postgres())
        with closing(Cluster(tmp_path_factory.mktemp("node"), 1, "--history", url)) as cluster:
            with dtask.Client(cluster.address, patience=30) as patient:
                for id in ("old", "waiting"):
                    patient.submit(dtask.call("partial"), id=id, delay="1h")
                patient.cancel("old")
                until(lambda: patient.queue("default").counts().cancelled)
            database.close()
            with dtask.Client(cluster.address) as made:
                yield made


@pytest.mark.parametrize(
    "read",
    [
        lambda it: list(it.list(status="cancelled")),
        lambda it: list(it.runs("waiting")),
        lambda it: it.count(),
        lambda it: it.bulk("delete", type="partial", dry_run=True),
        lambda it: it.bulk("delete", type="partial"),
    ],
    ids=["list", "runs", "count", "dry run", "bulk"],
)
def test_partial_read_raises_and_changes_nothing(client, read):
    with pytest.raises(dtask.Unreachable, match="HISTORY_UNAVAILABLE"):
        read(client)
    assert client.get("waiting").status == "waiting"


def test_list_yields_the_known_tasks_first(client):
    ids = []
    with pytest.raises(dtask.Unreachable):
        ids.extend(it.id for it in client.list())
    assert "waiting" in ids


def test_unfinished_tasks_need_no_history(client):
    assert [it.id for it in client.list(status="waiting")] == ["waiting"]
    assert client.queue("default").purge(dry_run=True).selected == 1


def test_bulk_action_raises_if_history_fails_after_its_preview(dtask_client, monkeypatch):
    async def act(request: w.ActOnTasksRequest) -> w.ActOnTasksResponse:
        return w.ActOnTasksResponse(done=0 if request.dry_run else 2, partial=not request.dry_run)

    monkeypatch.setattr(dtask_client.words, "_act_on_page", act)
    with pytest.raises(dtask.Unreachable, match="2 tasks were changed, but others may have been missed"):
        dtask_client.bulk("retry", type="partial")
