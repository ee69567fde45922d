"""Check which code counts as the application's own."""

import runpy
import shutil

import pytest

from relet.formats.textsafe import is_library_file
from relet.introspection.own_code import OwnCode


def function_of(path, module):
    path.parent.mkdir(exist_ok=True)
    path.write_text("import sys\ndef frame(): return sys._getframe()\n")
    return runpy.run_path(str(path), run_name=module)["frame"]


@pytest.mark.parametrize(
    ("folder", "module", "is_own"),
    [("project", "billing", True), ("site-packages", "shop.mail", True), ("site-packages", "mailer", False)],
)
def test_installed_code_is_own_only_in_the_package_of_the_task(tmp_path, folder, module, is_own):
    task = function_of(tmp_path / "site-packages" / "tasks.py", "shop.tasks")
    own_code = OwnCode(task, is_library_file)
    assert own_code.entry is task.__code__
    assert own_code.runs_in(function_of(tmp_path / folder / "other.py", module)()) is is_own


@pytest.mark.parametrize("function", [shutil.copytree, is_library_file, print])
def test_python_and_relet_are_not_own_even_as_a_task(function):
    assert OwnCode(function, is_library_file).entry is None
