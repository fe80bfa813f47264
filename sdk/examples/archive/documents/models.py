from django.db import models


class Import(models.Model):  # type: ignore[misc]
    """A row of the page on which users follow their uploads."""

    task_id = models.CharField(primary_key=True, max_length=128)
    file = models.TextField()
    status = models.CharField(max_length=16, default="pending")
    detail = models.TextField(default="")
