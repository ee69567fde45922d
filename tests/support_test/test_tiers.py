"""The tiers select the same tests in every run, and a missing program cannot go unnoticed in CI."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import programs
from tests.upgrade.sources import sources_of

ROOT = Path(__file__).parents[2]
CONFTEST = """
import pytest
from tests.support.tiers import assign_levels

@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    assign_levels(items)
    for item in items:
        markers = {marker.name for marker in item.iter_markers()}
        level = "quick" if not markers & {"slow", "system"} else "release" if "release" in markers else "ci"
        print("LEVEL", item.name, level)
"""
TESTS = """
import pytest

@pytest.mark.parametrize("situation", [pytest.param("a", marks=pytest.mark.slow), "b", "c"])
def test_named(situation): ...

@pytest.mark.parametrize("engine", ["sqlite", "postgres", "stdlib"])
@pytest.mark.parametrize("situation", "ab")
def test_engines(situation, engine): ...

@pytest.mark.parametrize(("situation", "engine"), [("a", "sqlite"), ("b", "cluster")])
def test_no_repeat(situation, engine): ...

@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize("situation", "ab")
def test_seeds(situation, seed): ...

@pytest.mark.repeats("gap")
@pytest.mark.parametrize("gap", range(2))
def test_generated(gap): ...

@pytest.mark.system
@pytest.mark.parametrize("situation", ["a", pytest.param("b", marks=pytest.mark.smoke)])
def test_system(situation): ...
"""
LEVELS = {
    "test_named[a]": "ci",
    "test_named[b]": "quick",
    "test_named[c]": "ci",
    "test_engines[a-postgres]": "ci",
    "test_engines[a-sqlite]": "quick",
    "test_engines[a-stdlib]": "release",
    "test_engines[b-postgres]": "release",
    "test_engines[b-sqlite]": "ci",
    "test_engines[b-stdlib]": "release",
    "test_no_repeat[a-sqlite]": "quick",
    "test_no_repeat[b-cluster]": "ci",
    "test_seeds[a-0]": "quick",
    "test_seeds[a-1]": "release",
    "test_seeds[b-0]": "ci",
    "test_seeds[b-1]": "release",
    "test_generated[0]": "quick",
    "test_generated[1]": "release",
    "test_system[a]": "release",
    "test_system[b]": "ci",
}


@pytest.mark.slow
@pytest.mark.parametrize(("folder", "differences"), [("web", {}), ("store", {"test_engines[b-postgres]": "ci"})])
def test_only_repeats_and_system_tests_are_left_to_the_release(tmp_path, folder, differences):
    (tmp_path / "conftest.py").write_text(CONFTEST)
    (tmp_path / "tests" / folder).mkdir(parents=True)
    (tmp_path / "tests" / folder / "test_example.py").write_text(TESTS)
    collect = [sys.executable, "-m", "pytest", "--disable-plugin-autoload", "--collect-only", "-q"]

    output = subprocess.check_output([*collect, f"--rootdir={tmp_path}", tmp_path], cwd=ROOT, text=True)

    assert dict(line.split()[1:] for line in output.splitlines() if line.startswith("LEVEL")) == LEVELS | differences


@pytest.mark.parametrize(("in_ci", "outcome"), [(True, pytest.fail.Exception), (False, pytest.skip.Exception)])
def test_missing_external_program_fails_a_test_in_ci_but_only_skips_it_elsewhere(monkeypatch, in_ci, outcome):
    monkeypatch.setattr(programs, "IN_CI", in_ci)

    with pytest.raises((pytest.fail.Exception, pytest.skip.Exception), match="no-such-program is not") as raised:
        programs.require_program("no-such-program")

    assert raised.type is outcome


@pytest.mark.system
@pytest.mark.smoke
def test_missing_history_fails_a_test_in_ci(monkeypatch):
    monkeypatch.setattr(programs, "IN_CI", True)

    with pytest.raises((pytest.fail.Exception, pytest.skip.Exception), match="git fetch --unshallow") as raised:
        sources_of("0" * 40)

    assert raised.type is pytest.fail.Exception
