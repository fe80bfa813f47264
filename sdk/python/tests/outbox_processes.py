"""The producers and relays that test_outbox_kills.py kills: `python outbox_processes.py producer|relay DATABASE`."""

import logging
import random
import sys
import time
import uuid
from collections.abc import Sequence
from functools import partial

from outbox_support import connect

import dtask
from dtask import outbox
from dtask.outbox import batch
from dtask.outbox.table import Row, Table

app = dtask.App()
accepted: set[tuple[str, str]] = set()
"""Each order, with a time that is the same for all attempts of one acceptance."""


@app.task(queue="orders")
def confirm(order: str) -> None:
    accepted.add((order, dtask.Context.current().scheduled_for.isoformat()))


def produce(url: str) -> None:
    connection = connect(url)
    while True:
        earlier: list[str] = []
        for _ in range(random.randint(1, 4)):
            order = uuid.uuid4().hex
            connection.execute(f"INSERT INTO orders VALUES ('{order}')")
            id = random.choice([None, f"order-{order}"])
            after = earlier[-1:] if random.random() < 0.2 else []
            earlier.append(outbox.submit(connection, confirm.call(order), id=id, after_task=after).id)
        time.sleep(random.random() * 0.005)
        connection.rollback() if random.random() < 0.25 else connection.commit()
        time.sleep(random.random() * 0.1)


def relay(url: str) -> None:
    delete = Table.delete

    def delete_slowly(table: Table, rows: Sequence[Row]) -> None:
        """Makes it likely that a kill falls between the submit and the deletion."""
        time.sleep(0.3)
        for row in rows:
            print("first" if row.tries == 0 else "repeated", flush=True)
        delete(table, rows)

    Table.delete = delete_slowly  # type: ignore[method-assign,assignment]
    batch.LEASE_SECONDS, batch.RETRY_MS_MAX = 2.0, 1_000
    logging.basicConfig(level=logging.WARNING)
    outbox.install(app, partial(connect, url))
    dtask.Worker(app, queues=["unused"], name=uuid.uuid4().hex).run()


if __name__ == "__main__":
    {"producer": produce, "relay": relay}[sys.argv[1]](sys.argv[2])
