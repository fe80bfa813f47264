"""`dtask.testing.explore` finds the mistakes that it is made for, and explains why it cannot explore a function."""

from __future__ import annotations

import itertools
import subprocess
import sys
from datetime import date

import pytest

import dtask
from dtask.testing import ExploreError, Scenario, capture, explore

app = dtask.App(exact_values=True)
charges: list[str] = []
counter = itertools.count()


@app.task
def ship(item: int) -> date:
    return date(2026, 1, item)


@app.task(retries=0)
def refund(is_strict: bool = False) -> None:
    if is_strict and not charges:
        raise dtask.Fail("nothing to refund")


@app.durable
async def order(flow: dtask.Flow, items: list[int]) -> list[date]:
    await flow.undo("refund", refund.call())
    await flow.step("charge", lambda: charges.append(dtask.idempotency_key()))
    await flow.event("approval", timeout="3d")
    return await flow.map("ship", [ship.call(it) for it in items])


@app.durable
async def careless(flow: dtask.Flow) -> int:
    await flow.undo("refund", refund.call(True))
    await flow.sleep("pause", "365d")
    await flow.step("charge", charges.append, "card")
    return len(charges)


@app.durable
async def unsteady(flow: dtask.Flow) -> None:
    await flow.step(f"step {next(counter)}", int)


@app.durable
async def review(flow: dtask.Flow) -> str:
    return await flow.event("verdict")


@app.durable
async def race(flow: dtask.Flow) -> list[str]:
    try:
        key, _ = await flow.first("quote", tasks={"ship": ship.call(1)}, events=["manual"], timeout="1h")
    except dtask.TimedOut:
        key = await flow.event("escalation")
    return [key, await flow.call("review", review.call())]


@app.durable
async def endless(flow: dtask.Flow) -> None:
    async def body(flow: dtask.Flow, _: None) -> None:
        await flow.sleep("pause", "1s")

    await flow.loop("forever", None, body)


@app.durable
async def foreign(flow: dtask.Flow) -> None:
    await flow.call("other", dtask.call("elsewhere"))


@app.durable
async def greet(flow: dtask.Flow, is_sorted: bool) -> str:
    await flow.map("ship", [ship.call(int(it)) for it in (sorted if is_sorted else list)(set("12345"))])
    return f"{await flow.uuid()}"


@pytest.mark.parametrize("is_sorted", [False, True])
def test_order_of_a_set_is_a_problem(is_sorted: bool) -> None:
    report = explore(greet, {"is_sorted": is_sorted}, hash_seeds=2)
    assert ["PYTHONHASHSEED" in it for it in report.problems] == ([] if is_sorted else [True])
    assert report.warnings == ()


def test_each_crash_cancel_and_timeout_is_a_scenario() -> None:
    def charged_once(scenario: Scenario[list[date]]) -> None:
        assert len(set(charges)) == (scenario.name != "cancel at `refund`")

    report = explore(order, {"items": [1]}, events={"approval": True}, before=charges.clear, after=charged_once)
    report.check()
    assert report.baseline.value == [date(2026, 1, 1)]
    expected = {
        f"crash {when} `{name}`": ("succeeded", (), ())
        for when in ("before", "after")
        for name in ("refund", "charge", "approval", "ship")
    }
    assert {it.name: (it.status, it.repeated_steps, it.compensations) for it in report.scenarios} == {
        **expected,
        "no fault": ("succeeded", (), ()),
        "crash before `charge`": ("succeeded", ("charge",), ()),
        "timeout of `approval`": ("failed", (), ("refund",)),
        "cancel at `refund`": ("cancelled", (), ("refund",)),
        "cancel at `approval`": ("cancelled", (), ("refund",)),
        "cancel at `ship`": ("cancelled", (), ("refund",)),
    }
    with pytest.raises(AssertionError, match="expected the status failed, but the run returned"):
        report.check("failed")


def test_repeated_effect_and_strict_compensation_are_problems() -> None:
    def charged_at_most_once(_: Scenario[int]) -> None:
        if len(charges) > 1:
            raise AssertionError("charged twice")

    report = explore(careless, before=charges.clear, after=charged_at_most_once)
    assert report.problems == [
        "cancel at `refund`: the compensation `refund` failed: nothing to refund",
        "cancel at `pause`: the compensation `refund` failed: nothing to refund",
        "crash before `charge`: the run returned 2, but without a fault it returned 1",
        "crash before `charge`: an assertion of `after` failed: charged twice",
    ]
    assert "crash before `charge`: returned 2; ran again: charge" in str(report).splitlines()


def test_divergence_is_a_problem() -> None:
    with pytest.raises(AssertionError, match=r"crash after `step \d+`: DIVERGED"):
        explore(unsteady, before=lambda: globals().update(counter=itertools.count())).check()


@pytest.mark.parametrize("winner", ["ship", "manual"])
def test_races_time_out_and_durable_children_get_events(winner: str) -> None:
    events = {"verdict": "good", "escalation": "boss", **({"manual": None} if winner == "manual" else {})}
    fakes = dtask.App()

    @fakes.durable("review")
    async def loud_review(flow: dtask.Flow) -> str:
        return (await flow.event("verdict")).upper()

    report = explore(race, events=events, apps=[fakes], hash_seeds=0)
    report.check()
    assert report.baseline.value == [winner, "GOOD"]
    assert [it.value for it in report.scenarios if it.fault == "timeout"] == [["boss", "GOOD"]]


@pytest.mark.parametrize(
    ("function", "options", "error"),
    [
        (endless, {"max_scenarios": 10}, "more than 10 scenarios"),
        (review, {}, "never finishes .*verdict.*; pass each event"),
        (review, {"events": {"verdict": "", "verdikt": ""}}, "no run waited for the event 'verdikt'"),
        (foreign, {}, "no app has the task type 'elsewhere' of `other`"),
    ],
)
def test_function_that_cannot_be_explored_is_explained(function, options, error: str) -> None:
    with pytest.raises(ExploreError, match=error):
        explore(function, **options)


def test_wrong_uses_are_explained() -> None:
    with pytest.raises(TypeError, match="needs a durable function"):
        explore(ship, {"item": 1})
    with capture(app), pytest.raises(ExploreError, match="outside dtask.testing.inline and capture"):
        explore(review)


STUCK = """
import threading, dtask, dtask.testing
app = dtask.App()

@app.durable
async def blocked(flow: dtask.Flow) -> None:
    await flow.step("wait", lambda: threading.Event().wait())

@app.durable
async def spin(flow: dtask.Flow) -> None:
    await flow.loop("forever", 0, lambda flow, _: flow.step("nothing", int))

@app.durable
async def parent(flow: dtask.Flow) -> None:
    await flow.call("spin", spin.call())
"""


@pytest.mark.parametrize("function", ["blocked", "parent"])
def test_timeout_ends_a_scenario_that_never_rests(function: str) -> None:
    script = f"{STUCK}dtask.testing.explore({function}, timeout=1)"
    ended = subprocess.run([sys.executable, "-c", script], text=True, capture_output=True, timeout=30)
    assert ended.returncode == 1 and "ExploreError: the scenario with no fault has not finished" in ended.stderr
