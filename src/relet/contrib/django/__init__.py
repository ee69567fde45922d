"""Relet as a Django app.

    INSTALLED_APPS += ["relet.contrib.django"]
    TASKS = {"default": {"BACKEND": "relet.contrib.django.Backend", "QUEUES": []}}
    urlpatterns += [path("jobs/", include("relet.contrib.django.urls"))]

Jobs are stored in the project's database, and an enqueue inside `transaction.atomic()` joins that transaction. Import
`app` from this package to get the project's Relet App. You can instead create your own with `App(url("default"))`. Its
enqueues also join Django's transactions, and it needs none of the settings above.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING

from relet.contrib.django.configuration import url
from relet.errors import SettingsError

__all__ = ["Backend", "SettingsError", "app", "jobs_of_test", "policy", "url"]

# These names are imported on first use, because `Backend` needs django.tasks, which Django 5.2 lacks.
_MODULES = {"Backend": "backend", "app": "project", "jobs_of_test": "project", "policy": "adoption"}

if TYPE_CHECKING:
    from relet.contrib.django.adoption import policy
    from relet.contrib.django.backend import Backend
    from relet.contrib.django.project import app, jobs_of_test
else:

    def __getattr__(name: str) -> object:
        if name not in _MODULES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module(f"{__name__}.{_MODULES[name]}"), name)
