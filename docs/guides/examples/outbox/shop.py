"""An order and its task are written in one transaction, so both are committed or neither is."""

import os

import psycopg

import dtask
import dtask.outbox


def connect() -> psycopg.Connection:
    return psycopg.connect(os.environ["DATABASE_URL"])


app = dtask.App()
dtask.outbox.install(app, connect)


@app.task
def confirm(order: int) -> str:
    return f"confirmed order {order}"


def place_order(order: int, *, paid: bool) -> dtask.Submitted[str]:
    # The block commits when it ends, and rolls back after an exception.
    with connect() as database:
        database.execute("INSERT INTO orders VALUES (%s)", [order])
        job = dtask.outbox.submit(database, confirm.call(order))
        if not paid:
            raise ValueError("payment declined")
    return job
