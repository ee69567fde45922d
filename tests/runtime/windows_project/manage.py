"""A Django project in one file, with its jobs in its own SQLite database."""

import sys
from pathlib import Path

from django.conf import settings
from django.core.management import execute_from_command_line

settings.configure(
    SECRET_KEY="for tests",
    INSTALLED_APPS=["relet.contrib.django", "orders"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": Path("db.sqlite3").resolve()}},
    TASKS={"default": {"BACKEND": "relet.contrib.django.Backend", "QUEUES": []}},
    TIME_ZONE="UTC",
)
execute_from_command_line(sys.argv)
