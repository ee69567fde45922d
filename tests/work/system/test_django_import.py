"""Test importing a Django project's tasks in a process that has not set Django up, as a child process does."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

SETTINGS = """
INSTALLED_APPS = ["relet.contrib.django", "relet.contrib.django.atomic"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "site.db"}}
"""
TASKS = """
from relet.contrib.django import app

@app.task
def plain() -> None: ...

@app.task(atomic=True)
def book() -> None: ...
"""


@pytest.mark.slow
def test_module_with_an_atomic_task_and_no_models_can_be_imported(tmp_path: Path) -> None:
    (tmp_path / "site_settings.py").write_text(SETTINGS)
    (tmp_path / "books.py").write_text(TASKS)
    code = "from relet.work.system.app_import import import_app_module; import_app_module('books').book"
    env = os.environ | {"DJANGO_SETTINGS_MODULE": "site_settings"}
    subprocess.run([sys.executable, "-c", code], cwd=tmp_path, env=env, check=True)
