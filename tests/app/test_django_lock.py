"""Test that a write that cannot join Django's SQLite transaction fails instead of waiting for its lock."""

from pathlib import Path

import pytest
from django.db import transaction

from relet import App
from relet.contrib.django import url
from relet.errors import UsageError
from tests.app.test_django import project, use_database

__all__ = ["project"]


def test_pausing_a_queue_raises_instead_of_hanging_while_django_holds_the_sqlite_write_lock(tmp_path: Path) -> None:
    options = {"transaction_mode": "IMMEDIATE"}
    use_database(ENGINE="django.db.backends.sqlite3", NAME=str(tmp_path / "django.db"), OPTIONS=options)
    with App(url()) as app:
        job = app.task(name="t")(lambda: None).enqueue()

        with transaction.atomic():
            with pytest.raises(UsageError, match="this call would wait forever"):
                app.queues["default"].pause()
            job.cancel()

        assert job.state == "cancelled"
