"""CI gives a few failed tests a second try, and never hides a failure by it."""

import subprocess
import sys
from pathlib import Path

import pytest

RUNNER = Path(__file__).parents[2] / ".ci" / "pytest_with_rerun.py"
TESTS = """
import os, pytest

@pytest.mark.parametrize("n", range({flaky}))
def test_flaky(n):
    if not os.path.exists(str(n)):
        os.mkdir(str(n))
        pytest.fail("first try")

def test_last():
    {last}
"""


@pytest.mark.slow
@pytest.mark.skipif(not RUNNER.exists(), reason="the sdist has no CI scripts")
@pytest.mark.parametrize(
    ("flaky", "last", "status", "named"),
    [(5, "pass", 0, 5), (6, "pass", 1, 0), (1, "assert False", 1, 1), (1, "raise KeyboardInterrupt", 2, 0)],
)
def test_at_most_five_failures_of_a_complete_run_are_tried_again(tmp_path, flaky, last, status, named):
    (tmp_path / "test_it.py").write_text(TESTS.format(flaky=flaky, last=last))
    command = [sys.executable, RUNNER, "--disable-plugin-autoload", "-pxdist"]

    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)

    assert (done.returncode, done.stdout.count("FLAKY test_it.py::test_flaky[")) == (status, named), done.stdout


@pytest.mark.slow
@pytest.mark.skipif(not RUNNER.exists(), reason="the sdist has no CI scripts")
@pytest.mark.parametrize(
    ("folder", "last", "status"),
    [("store", "pass", 1), ("simulation", "pass", 1), ("web", "assert os.kill", 1), ("web", "pass", 0)],
)
def test_failed_test_of_the_guarantees_is_not_tried_again(tmp_path, folder, last, status):
    (tmp_path / "pytest.ini").touch()
    (tmp_path / "tests" / folder).mkdir(parents=True)
    (tmp_path / "tests" / folder / "test_it.py").write_text(TESTS.format(flaky=1, last=last))
    command = [sys.executable, RUNNER, "--disable-plugin-autoload", "-pxdist"]

    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)

    assert (done.returncode, "FLAKY" in done.stdout) == (status, status == 0), done.stdout
