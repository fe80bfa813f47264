"""The project's app. Every task gets the hook `record`, which documents/tasks.py declares."""

import os

import dtask
import dtask.django

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "mysite.settings")

app = dtask.App("archive", on_finish="record")
dtask.django.install(app)
