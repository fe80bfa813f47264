"""A module that no worker imports at its start."""
# mypy: disable-error-code="untyped-decorator"

from dtask.django.api import tasks


@tasks.task
def hidden() -> str:
    return "found"


def plain() -> None:
    """This is no task."""
