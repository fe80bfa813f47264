"""Rows of an outbox that have yet to be relayed, in SQLite and in a dump of PostgreSQL."""

import re
import subprocess
import threading
from contextlib import closing
from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import Any
from unittest import mock

from outbox_support import connect, postgres, sql

import dtask
from dtask import outbox
from dtask.outbox.relay import sweep
from dtask.outbox.table import Table, opened
from dtask.testing import Scheduler
from recorded import LARGE, LATER

SUBMITTED_IDS = {"sqlite": "11111111-1111-4111-8111-111111111111", "postgresql": "22222222-2222-4222-8222-222222222222"}


class Shop:
    def __init__(self) -> None:
        self.app = dtask.App()
        self.calls: list[Any] = []

        @self.app.task("outbox-bill")
        def bill(amount: Decimal, note: str = "") -> None:
            self.calls.append((amount, note))

        @self.app.task("outbox-report")
        def report(outcome: dtask.Outcome) -> None:
            self.calls.append(outcome.status)

        @self.app.durable("outbox-order")
        async def order(flow: dtask.Flow) -> None:
            await flow.step("bill", bill, Decimal(7))

        self.bill, self.report, self.order = bill, report, order

    def relay(self, url: str) -> None:
        with opened(partial(connect, url)) as table:
            sweep(table, self.app.client, threading.Event())

    def write_rows(self, vendor: str, url: str) -> None:
        def call(amount: int, note: str = "") -> dtask.Call[None]:
            return self.bill.call(Decimal(amount), note)

        with closing(connect(url)) as connection:
            add = partial(outbox.submit, connection)
            outbox.create_table(connection)
            # The cluster accepts the first row and refuses the second. The relay dies before it deletes the first.
            add(call(1), id=SUBMITTED_IDS[vendor], at=LATER, lost_retries=2)
            add(call(0), id=f"{vendor}-refused", after_task="unknown")
            connection.commit()
            with mock.patch.object(Table, "delete"):
                self.relay(url)
            add(call(2), id=f"{vendor}-plain", at=LATER, priority=7, retries=1, tags={"team": "shop"})
            add(call(3, LARGE), id=f"{vendor}-large")
            add(call(4), id=f"{vendor}-unique", unique=vendor, on_finish=self.report)
            add(dtask.steps(dtask.step("a", call(5)), dtask.step("b", call(6), after="a")), id=f"{vendor}-workflow")
            add(self.order.call(), id=f"{vendor}-durable")
            connection.commit()
        # The dead relay's lease has expired.
        sql(url, "UPDATE dtask_outbox SET due_ms = first_try_ms WHERE tries > 0")


def record(_scheduler: Scheduler, folder: Path) -> None:
    shop = Shop()
    with shop.app.client, postgres() as url:
        shop.write_rows("sqlite", str(folder / "outbox.db"))
        shop.write_rows("postgresql", url)
        dump = subprocess.check_output(["pg_dump", "--inserts", "--no-owner", url], text=True)
    # Only psql understands the commands that start with a backslash.
    (folder / "outbox.sql").write_text(re.sub(r"(?m)^\\.*", "", dump))
