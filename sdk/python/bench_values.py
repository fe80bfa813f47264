"""Measures the CPU time of encoding a call's arguments, with whichever release of the SDK is installed."""

import time
import timeit
import uuid
from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime, timezone
from decimal import Decimal
from typing import Any

from pydantic import BaseModel

import dtask

app = dtask.App()


@dataclass
class Line:
    sku: str
    count: int
    price: Decimal


@dataclass
class Order:
    id: uuid.UUID
    placed: datetime
    lines: list[Line]


class Customer(BaseModel):  # type: ignore[misc]
    id: int
    name: str
    since: datetime


@app.task
def resize(path: str, width: int, crop: bool = False) -> None: ...


@app.task
def untyped(user: Any, event: Any) -> None: ...


@app.task
def export(ids: list[int]) -> None: ...


@app.task
def confirm(order: Order) -> None: ...


@app.task
def greet(customer: Customer) -> None: ...


def main() -> None:
    now = datetime.now(timezone.utc)
    row = {"id": 17, "email": "ada@shop.example", "score": 0.25, "active": True, "tags": ["new", "eu"]}
    rows = [{**row, "id": number} for number in range(100)]
    ids = list(range(100_000, 101_000))
    order = Order(uuid.uuid4(), now, [Line("a-1", 2, Decimal("1.50"))] * 3)
    customer = Customer(id=1, name="Ada", since=now)
    calls: dict[str, Callable[[], object]] = {
        "3 scalars": lambda: resize.call("photos/a.png", 400, crop=True),
        "dict": lambda: untyped.call(17, row),
        "100 dicts": lambda: untyped.call(17, rows),
        "1,000 ids": lambda: export.call(ids),
        "dataclass": lambda: confirm.call(order),
        "model": lambda: greet.call(customer),
        "converted": lambda: export.call((1, 2, 3)),  # type: ignore[arg-type]
    }
    for name, call in calls.items():
        least = min(timeit.repeat(call, timer=time.process_time, number=200, repeat=20))
        print(f"{name}: {least / 200 * 1e6:.2f} µs")


if __name__ == "__main__":
    main()
