"""The project's app. Start a worker with `python -m dtask work mysite.worker:app`."""

import os

import dtask
import dtask.django

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "mysite.settings")

app = dtask.App("mysite")
dtask.django.install(app)
