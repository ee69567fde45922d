"""Test option precedence, settings, task results and dashboard access in the Django project `two_backends/`.

Django can be configured only once per process, so the project's tests run in a separate one.
"""

import re
import shutil
from pathlib import Path

import pytest

from tests.contrib.programs import Folder


@pytest.mark.slow
def test_django_project_with_two_backends_passes_its_tests(tmp_path: Path) -> None:
    project = shutil.copytree(Path(__file__).with_name("two_backends"), tmp_path / "two_backends")
    (project / "__init__.py").touch()
    output = Folder(tmp_path).python("-m", "django", "test", "--settings", "two_backends.settings", "two_backends")
    assert re.search(r"Ran \d\d tests", output)
