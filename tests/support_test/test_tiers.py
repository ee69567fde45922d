"""The same source gets the same tests, five runs cover all of CI, and a missing program cannot go unnoticed there."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import programs
from tests.support.tiers import current_fifth, fifth_of_source
from tests.upgrade.sources import sources_of

ROOT = Path(__file__).parents[2]
CONFTEST = """
import pytest
from tests.support.tiers import GROUP_SECONDS, assign_levels, current_fifth

TIMINGS = {"test_expensive": 2, "test_moderate[sqlite]": GROUP_SECONDS / 2, "test_always[postgres]": 9}

@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    file = items[0].nodeid.partition("::")[0]
    assign_levels(items, {f"{file}::{group}": seconds for group, seconds in TIMINGS.items()}, current_fifth())
    for item in items:
        markers = {marker.name for marker in item.iter_markers()}
        skipped_by = markers & {"release", "other_fifth"}
        print("LEVEL", item.name, *skipped_by or ["ci" if markers & {"slow", "system"} else "quick"])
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
@pytest.mark.parametrize("situation", ["a", pytest.param("b", marks=pytest.mark.smoke), "rabbitmq"])
def test_system(situation): ...

def test_expensive(): ...

@pytest.mark.parametrize("situation", ["sqlite-a", "sqlite-b", "sqlite-c"])
def test_moderate(situation): ...

@pytest.mark.smoke
@pytest.mark.parametrize("engine", ["sqlite", "postgres"])
def test_always(engine): ...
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
    "test_system[a]": "one fifth",
    "test_system[b]": "ci",
    "test_system[rabbitmq]": "release",
    "test_expensive": "one fifth",
    "test_moderate[sqlite-a]": "ci",
    "test_moderate[sqlite-b]": "ci",
    "test_moderate[sqlite-c]": "one fifth",
    "test_always[sqlite]": "quick",
    "test_always[postgres]": "ci",
}


def levels_in(root: Path, fifth: int) -> dict[str, str]:
    command = [sys.executable, "-m", "pytest", "--disable-plugin-autoload", "--collect-only", "-q", f"--rootdir={root}"]
    variables = os.environ | {"RELET_TEST_FIFTH": str(fifth)}
    output = subprocess.check_output([*command, root], cwd=ROOT, env=variables, text=True)
    return dict(line.split()[1:] for line in output.splitlines() if line.startswith("LEVEL"))


@pytest.mark.slow
@pytest.mark.parametrize(("folder", "differences"), [("web", {}), ("store", {"test_engines[b-postgres]": "ci"})])
def test_each_case_runs_always_or_in_exactly_one_fifth_or_before_a_release(tmp_path, folder, differences):
    (tmp_path / "conftest.py").write_text(CONFTEST)
    (tmp_path / "tests" / folder).mkdir(parents=True)
    (tmp_path / "tests" / folder / "test_example.py").write_text(TESTS)

    runs = [levels_in(tmp_path, fifth) for fifth in range(1, 6)]

    assert {case: sorted(run[case] for run in runs) for case in runs[0]} == {
        case: ["ci", *["other_fifth"] * 4] if level == "one fifth" else [level] * 5
        for case, level in (LEVELS | differences).items()
    }


def test_fifth_follows_the_source_but_not_its_bytecode(tmp_path):
    (tmp_path / "__pycache__").mkdir()
    fifths = set()
    for number in range(30):
        (tmp_path / "module.py").write_text(f"number = {number}")
        fifth = fifth_of_source(tmp_path)
        (tmp_path / "__pycache__" / "module.pyc").write_text(str(number))
        assert fifth_of_source(tmp_path) == fifth
        fifths.add(fifth)

    assert fifths == {1, 2, 3, 4, 5}


def test_fifth_that_does_not_exist_is_refused(monkeypatch):
    monkeypatch.setenv("RELET_TEST_FIFTH", "0")

    with pytest.raises(pytest.UsageError, match="from 1 to 5"):
        current_fifth.__wrapped__()


def test_test_that_ci_can_choose_fails_anywhere_if_it_needs_a_program_that_ci_lacks():
    with pytest.raises(pytest.fail.Exception, match="NEED_MORE_PROGRAMS"):
        programs.require_program("sh")


@pytest.mark.parametrize(("in_ci", "outcome"), [(True, pytest.fail.Exception), (False, pytest.skip.Exception)])
def test_missing_external_program_fails_a_test_in_ci_but_only_skips_it_elsewhere(monkeypatch, in_ci, outcome):
    monkeypatch.setattr(programs, "IN_CI", in_ci)
    monkeypatch.setattr(programs, "test_runs_in_ci", False)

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
