"""Set up Django and expose the project's Relet App with all its tasks imported.

Commands and child processes load the App from here: `relet worker -A relet.contrib.django.jobs`.
"""

from __future__ import annotations

import logging
from importlib import import_module

import django
from django.apps import apps
from django.conf import settings
from django.utils.module_loading import autodiscover_modules

from relet.contrib.django import configuration
from relet.contrib.django.project import app

__all__ = ["app"]

if not apps.ready:
    django.setup()

# Avoid duplicate log lines: with DEBUG, Django's console handler and the worker's handler would both print them.
if not settings.LOGGING:
    for _handler in logging.getLogger("django").handlers:  # noqa: TID251  nothing is logged here
        if _handler.name == "console":
            _handler.addFilter(lambda _record: not logging.root.handlers)

# A task may be declared in any module. Importing the URLconf also imports the tasks that views use.
for _name in filter(None, (getattr(settings, "ROOT_URLCONF", None), *configuration.imports())):
    import_module(_name)
autodiscover_modules("tasks")  # A project with a Celery application has not imported them yet.
