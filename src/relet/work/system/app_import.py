"""Import a module of the application, and set up Django first if the module needs it, as `manage.py` would."""

from __future__ import annotations

import os
import re
import sys
from contextlib import suppress
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from types import ModuleType
from typing import Any, cast

from relet.errors import DefinitionError

SETTINGS_VARIABLE = "DJANGO_SETTINGS_MODULE"


def import_app_module(name: str) -> ModuleType:
    """Import a module of the application. Any exception from the import propagates.

    If the module uses Django and Django is not set up yet, the settings module is taken from the environment, or else
    from `manage.py` in the current directory.
    """
    try:
        module = import_module(name)
    except Exception as error:
        if not _needs_django_setup(error) or not _set_up_django():
            raise
        return import_module(name)
    # Set up Django even though the import succeeded, because the module's tasks may import models later.
    if "django" in sys.modules or os.environ.get(SETTINGS_VARIABLE):
        _set_up_django()
    return module


def _needs_django_setup(error: BaseException) -> bool:
    if isinstance(error, DefinitionError):  # `atomic=True` finds the project's database only after the setup.
        return "relet.contrib.django.project" in sys.modules
    exceptions: Any = sys.modules.get("django.core.exceptions")
    return exceptions is not None and isinstance(
        error, (exceptions.AppRegistryNotReady, exceptions.ImproperlyConfigured)
    )


def _set_up_django() -> bool:
    """Set up Django if it is needed and possible, and return whether this call did so. Errors propagate."""
    try:
        apps = cast("Any", import_module("django.apps")).apps
        settings = cast("Any", import_module("django.conf")).settings
    except ModuleNotFoundError:  # The environment variable is set, but Django is not installed.
        return False
    if apps.ready or not (settings.configured or _settings_module_exists()):
        return False
    cast("Any", import_module("django")).setup()
    return True


def _settings_module_exists() -> bool:
    """Return whether the module named by DJANGO_SETTINGS_MODULE exists.

    If that variable is not set, it is first set to the value found in `manage.py`. Child processes then inherit it too.
    """
    if not os.environ.get(SETTINGS_VARIABLE):
        with suppress(OSError):
            match = re.search(
                rf"""{SETTINGS_VARIABLE}["']\s*,\s*["']([\w.]+)["']""", Path("manage.py").read_text("utf-8")
            )
            if match:
                os.environ[SETTINGS_VARIABLE] = match[1]
    # DJANGO_SETTINGS_MODULE may name a module of another project, which cannot be imported here.
    with suppress(ImportError, ValueError):
        return find_spec(os.environ.get(SETTINGS_VARIABLE, "")) is not None
    return False
