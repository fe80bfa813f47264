"""The Django app, which provides the command `dtask_worker` and the migration of the outbox table."""

from django.apps import AppConfig


class DTaskConfig(AppConfig):  # type: ignore[misc]
    name = "dtask.django"
    label = "dtask"
    verbose_name = "DTask"
