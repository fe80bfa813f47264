"""Creates the outbox table in the databases that the outbox supports."""

from typing import Any

from django.db import migrations

from dtask import outbox
from dtask.outbox.database import VENDORS


def create(_apps: object, editor: Any) -> None:
    if editor.connection.vendor in VENDORS:
        outbox.create_table(editor.connection)


def drop(_apps: object, editor: Any) -> None:
    if editor.connection.vendor in VENDORS:
        editor.execute("DROP TABLE IF EXISTS dtask_outbox")


class Migration(migrations.Migration):  # type: ignore[misc]
    operations = [migrations.RunPython(create, drop)]
