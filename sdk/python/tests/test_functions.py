"""Which functions can be tasks, and how their arguments and options become a submit."""

import json
from collections.abc import Coroutine
from typing import Any

import pytest
from typing_extensions import assert_type

import dtask
from dtask.testing import run

app = dtask.App()


@app.task
def plain(a: int, b: int = 2) -> int:
    return a + b


@app.task
async def waits(text: str) -> str:
    return text


@app.task("renamed", retries=0, retain="2h")
def joined(first: int = 0, /, *rest: float, gap: str = " ", **more: int) -> str:
    return gap.join(map(str, [first, *rest, *more.values()]))


def static_types() -> None:
    """The type checker verifies this function. It never runs."""
    assert_type(plain(1), int)
    assert_type(plain.submit(1).result(), int)
    assert_type(waits("a"), Coroutine[Any, Any, str]).close()
    assert_type(waits.options(delay=1).submit("a").result(), str)
    assert_type(joined.submit(1, 2.0).result(), str)
    plain.submit("a")  # type: ignore[arg-type]


async def static_types_of_durable_functions() -> None:
    """The type checker verifies this function. It never runs."""

    @app.durable(retries=1)
    async def order(flow: dtask.Flow, count: int) -> str:
        async def body(flow: dtask.Flow, state: int, text: str) -> int | dtask.Done[str]:
            return flow.done(text) if state else 1

        assert_type(await flow.step("a", plain, count), int)
        assert_type(await flow.step("b", body, flow, 1, ""), int | dtask.Done[str])
        assert_type(await flow.event("c", type=int), int)
        assert_type(await flow.call("d", waits.call("a")), str)
        assert_type(await flow.join(await flow.start("e", plain.call(1))), int)
        assert_type(await flow.map("f", (plain.call(it) for it in range(count))), list[int])
        assert_type(await flow.first("g", tasks={"a": plain.call(1)}), tuple[str, int])
        assert_type(await flow.first("h", tasks={"a": plain.call(1)}, events={"b": str}), tuple[str, Any])
        await flow.first("i", tasks={"a": plain.call(1), "b": waits.call("a")})
        return str(await flow.loop("d", 0, body, ""))

    assert_type(order.submit(1).result(), str)


def test_decorator_works_without_parentheses() -> None:
    assert list(app.tasks) == ["plain", "waits", "renamed"]
    assert (plain(1), run(plain, {"a": 1}).value, run(waits, {"text": "a"}).value) == (3, 3, "a")


def test_payload_does_not_depend_on_how_arguments_are_passed() -> None:
    assert plain.call(1, 5).payload == plain.call(b=5, a=1).payload == b'{"a":1,"b":5}'


@pytest.mark.parametrize(("positional", "named"), [((), {}), ((1, 2, 3), {}), ((1,), {"a": 1}), ((1,), {"c": 1})])
def test_wrong_call_is_refused(positional: Any, named: Any) -> None:
    with pytest.raises(TypeError):
        plain.call(*positional, **named)


def test_variadic_arguments_are_a_list_under_their_name() -> None:
    payload = json.loads(joined.call(1, 2, 3, gap="-", x=4).payload)
    assert payload == {"first": 1, "rest": [2, 3], "gap": "-", "x": 4}
    assert run(joined, payload).value == "1-2.0-3.0-4"
    assert run(joined).value == "0"
    with pytest.raises(dtask.ValueRefused, match=r"rest\[0\]: .* expected float, found 'a'"):
        run(joined, {"rest": ["a"]})
    with pytest.raises(TypeError, match="'rest' has the name of a positional parameter"):
        joined.call(rest=1)


def test_context_can_precede_variadic_arguments() -> None:
    def total(context: dtask.Context, start: int, *numbers: int) -> int:
        return context.attempt * sum(numbers, start)

    assert run(dtask.App().task(total), {"start": 1, "numbers": [2, 3]}).value == 6


def test_context_is_available_without_a_parameter() -> None:
    def attempt() -> int:
        return dtask.Context.current().attempt

    assert run(dtask.App().task(attempt)).value == 1
    with pytest.raises(LookupError, match="no attempt is running"):
        attempt()


def test_none_selects_the_default_of_an_option() -> None:
    options: Any = {"retain": None, "queue": None}
    spec = joined.options(**options).call().spec("")
    assert not spec.HasField("retain") and spec.queue == ""


def test_invalid_option_is_named() -> None:
    with pytest.raises(ValueError, match="option retain: invalid duration 'never'"):
        plain.call(1).spec("", retain="never")
