"""The settings of the project that test_django_tasks.py runs."""

import os
from importlib.util import find_spec
from pathlib import Path

FOLDER = Path(os.environ["PROJECT_FOLDER"])
SECRET_KEY = "test"
USE_TZ = True
TIME_ZONE = "Asia/Tokyo"
INSTALLED_APPS = ["dtask.django", "store", *([] if find_spec("django.tasks") else ["django_tasks"])]
MEDIA_ROOT = FOLDER / "media"
DATABASES = {
    "default": {"ENGINE": "django.db.backends.sqlite3", "NAME": FOLDER / "db"},
    "postgres": {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": "postgres",
        "USER": "shop",
        "HOST": os.environ["PROJECT_POSTGRES"],
    },
}
_BACKEND = "dtask.django.Backend"
TASKS = {
    "default": {"BACKEND": _BACKEND, "QUEUES": ["default", "mail"], "OPTIONS": {"store": "default"}},
    "sqlite": {"BACKEND": _BACKEND, "QUEUES": ["sqlite"], "OPTIONS": {"outbox": True, "store": "default"}},
    "postgres": {
        "BACKEND": _BACKEND,
        "QUEUES": ["postgres"],
        "OPTIONS": {"outbox": "postgres", "task_options": {"retries": 1, "retry_delay": "1ms"}},
    },
}
