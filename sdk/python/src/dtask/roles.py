"""Reads from a task's id why the task exists. sdk/conformance/roles.tsv lists the forms of ids."""

from __future__ import annotations

from typing import Literal, NamedTuple

Role = Literal["submitted", "step", "child", "compensation", "hook", "notification"]

# Any other suffix is the event of a notification.
_SUFFIXES: dict[str, Role] = {"child": "child", "undo": "compensation", "on_finish": "hook", "on_failure": "hook"}


class TaskRole(NamedTuple):
    role: Role
    root: str
    """The id of the submitted task from which this one descends, or its own id if it was submitted."""
    owner: str | None
    """The id before the role's own suffix. A submitted task has none."""


def role_of(id: str) -> TaskRole:
    root, *suffixes = id.split("~")
    if not suffixes:
        return TaskRole("submitted", root, None)
    # A step's name can look like any other suffix, so only the fencing token before it identifies a step.
    if len(suffixes) == 2 and suffixes[0].isdecimal():
        return TaskRole("step", root, root)
    return TaskRole(_SUFFIXES.get(suffixes[-1].partition(".")[0], "notification"), root, id.rpartition("~")[0])
