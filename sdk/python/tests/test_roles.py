"""The role of a task, which the SDK reads from its id."""

from pathlib import Path

import pytest

import dtask
from dtask.roles import role_of
from dtask.testing import inline

TABLE = Path(__file__).resolve().parents[2] / "conformance/roles.tsv"
ROWS = [line.split("\t") for line in TABLE.read_text().splitlines() if line and not line.startswith("#")]


@pytest.mark.parametrize(("id", "role", "root", "owner"), ROWS)
def test_id_has_the_role_in_the_shared_table(id: str, role: str, root: str, owner: str) -> None:
    assert role_of(id) == (role, root, None if owner == "-" else owner)


def test_inline_step_that_is_named_like_a_hook_takes_no_other_id() -> None:
    app = dtask.App()

    @app.task
    def page() -> None: ...

    with inline(app):
        app.client.submit(dtask.steps(dtask.step("on_call", page.call())), id="alert.0")
        assert app.client.submit(page.call(), id="alert.1").created
