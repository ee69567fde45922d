"""The Django app that has the two tables, and that names their database to the project's Relet App."""

from __future__ import annotations

from types import ModuleType

from django.apps import AppConfig

from relet.contrib.django import configuration
from relet.contrib.django.atomic.database import Database
from relet.contrib.django.project import app


class AtomicConfig(AppConfig):
    """The Django AppConfig of atomic tasks."""

    name = "relet.contrib.django.atomic"
    label = "relet_atomic"
    verbose_name = "Atomic tasks"
    default_auto_field = "django.db.models.BigAutoField"

    def __init__(self, app_name: str, app_module: ModuleType | None) -> None:
        super().__init__(app_name, app_module)
        # `ready` would be too late, because a models module may import tasks. A test may install the app again.
        if not any(isinstance(database, Database) for database in app._databases):
            alias, name = configuration.atomic_database()
            Database(app, alias, name=name)
