"""What happens when Django starts, and after `migrate`."""

from __future__ import annotations

import sys
from contextlib import suppress
from typing import Any

from django.apps import AppConfig
from django.core import checks
from django.core.management import CommandError
from django.db import DEFAULT_DB_ALIAS
from django.db.models.signals import post_migrate
from django.utils.module_loading import autodiscover_modules

from relet.app.rehearsal import is_running
from relet.contrib.django.checks import check_store
from relet.contrib.django.database import url
from relet.contrib.django.project import app
from relet.errors import ReletError, SettingsError
from relet.records.words import plural


class ReletConfig(AppConfig):
    """Finds the `tasks` module of each installed app."""

    name = "relet.contrib.django"
    label = "relet"
    verbose_name = "Background jobs"
    default_auto_field = "django.db.models.AutoField"

    def ready(self) -> None:
        checks.register(check_store, "relet")
        post_migrate.connect(migrate_store, sender=self)
        with suppress(SettingsError):  # the check reports it
            _ = app.settings  # now, before a test runner renames the databases
        autodiscover_modules("tasks")


def migrate_store(using: str, verbosity: int = 1, **others: Any) -> None:
    """Bring the store's schema up to date. Under test, that of the test database and never the real one."""
    from relet.store.schema import bring_up_to_date

    if is_running() and app.harness is None:
        app.shared.close()  # code that ran at import may have connected to the real store
    is_flush = "plan" not in others
    if is_flush or using != (app.database or DEFAULT_DB_ALIAS) or (is_running() and app.database is None):
        return
    try:
        store = url(using) if is_running() else app.url
        applied = 0 if ":memory:" in store else bring_up_to_date(store)
    except ReletError as error:
        raise CommandError(f"Django's migrations are applied, but not those of Relet: {error}") from error
    if applied and verbosity:
        others.get("stdout", sys.stdout).write(f"Relet: {plural(applied, 'schema step')} applied.\n")
