"""Django's task framework: the backport if it is an installed app or Django is older than 6.0, else `django.tasks`."""

from importlib import import_module
from importlib.util import find_spec
from typing import Any

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured

_is_backport = not find_spec("django.tasks") or any(
    it.partition(".")[0] == "django_tasks" for it in settings.INSTALLED_APPS
)
if _is_backport and not find_spec("django_tasks"):
    raise ImproperlyConfigured("dtask.django.Backend needs Django 6.0 or later, or else the package django-tasks")
_root = "django_tasks" if _is_backport else "django.tasks"

tasks: Any = import_module(_root)
base: Any = import_module(f"{_root}.base")
signals: Any = import_module(f"{_root}.signals")
exceptions: Any = import_module(f"{_root}.exceptions")
BaseTaskBackend: Any = import_module(f"{_root}.backends.base").BaseTaskBackend
InvalidTask: Any = exceptions.InvalidTaskError if _is_backport else exceptions.InvalidTask
normalize_json: Any = import_module("django_tasks.utils" if _is_backport else "django.utils.json").normalize_json
