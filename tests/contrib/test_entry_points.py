"""Installing Relet harms no package that loads its entry points, not even the oldest release that does."""

import os
import shutil
import subprocess
import sys
import tomllib
from importlib import import_module

import pytest

from tests.docs.pages import ROOT

ENTRY_POINTS = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["entry-points"]

AUTOGENERATE = """
import alembic, relet, sqlalchemy
from alembic.autogenerate import compare_metadata
from alembic.runtime.migration import MigrationContext

assert alembic.__version__ == "1.18.0"
relet.App("sqlite:///shop.db").open().close()
with sqlalchemy.create_engine("sqlite:///shop.db", poolclass=sqlalchemy.NullPool).connect() as connection:
    assert compare_metadata(MigrationContext.configure(connection), sqlalchemy.MetaData()) == []
"""
TEST_OF_A_TASK = """
import pytest, relet

def test_task(relet_test):
    assert pytest.__version__ == "6.2.5"
    app = relet.App()
    t = relet_test(app)
    job = app.task(name="add")(lambda: 3).enqueue()
    t.run_until_idle()
    assert job.result() == 3
"""
OLDEST = {
    "alembic.plugins": (["alembic==1.18.0"], AUTOGENERATE, ["program.py"]),
    "pytest11": (
        ["pytest==6.2.5", "py==1.11.0", "toml==0.10.2"],  # It is the first that runs on Python 3.11.
        TEST_OF_A_TASK,
        ["-m", "pytest", "-p", "relet", "--assert=plain", "program.py"],
    ),
}
"""For each group of entry points: the packages to install, a program, and the arguments of Python that run it."""


def test_each_group_of_entry_points_has_an_oldest_release():
    assert OLDEST.keys() == ENTRY_POINTS.keys()


def test_alembic_plugin_can_be_iterated_as_alembic_1_18_does():
    (plugin,) = map(import_module, ENTRY_POINTS["alembic.plugins"].values())

    assert list(plugin) == [plugin]


@pytest.mark.system
@pytest.mark.parametrize("group", OLDEST)
def test_oldest_release_loads_the_entry_point(tmp_path, group):
    packages, program, arguments = OLDEST[group]
    pip = ["uv", "pip"] if shutil.which("uv") else [sys.executable, "-m", "pip"]
    subprocess.run([*pip, "install", "--quiet", "--no-deps", "--target", tmp_path / "old", *packages], check=True)
    (tmp_path / "program.py").write_text(program)
    variables = {"PYTHONPATH": str(tmp_path / "old"), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}

    subprocess.run([sys.executable, *arguments], cwd=tmp_path, env=os.environ | variables, check=True)
