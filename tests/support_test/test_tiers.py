"""The tiers select the same tests in every run, and a missing program cannot go unnoticed in CI."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import programs

ROOT = Path(__file__).parents[2]
CONFTEST = """
import pytest
from tests.support.tiers import mark_postgres_repeats_slow, mark_unsampled_variants_slow

@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    mark_unsampled_variants_slow(items)
    mark_postgres_repeats_slow(items)
"""
TESTS = """
import pytest

@pytest.mark.quick_sample(3)
@pytest.mark.parametrize("n", [pytest.param(0, marks=pytest.mark.slow), 1, 2, 3, 4, 5])
def test_sampled(n): ...

@pytest.mark.parametrize("n", range(2))
def test_plain(n): ...

@pytest.mark.parametrize("engine", ["sqlite", "postgres"])
@pytest.mark.parametrize("n", range(2))
def test_both(n, engine): ...

@pytest.mark.parametrize("engine", ["postgres"])
def test_only(engine): ...
"""


@pytest.mark.slow
def test_quick_test_run_selects_only_a_sample_of_the_parametrized_cases(tmp_path):
    (tmp_path / "conftest.py").write_text(CONFTEST)
    (tmp_path / "test_example.py").write_text(TESTS)
    collect = [sys.executable, "-m", "pytest", "--disable-plugin-autoload", "--collect-only", "-q", "-m", "not slow"]

    output = subprocess.check_output([*collect, tmp_path], cwd=ROOT, text=True)

    selected = [line.partition("::")[2] for line in output.splitlines() if line.endswith("]") and "::" in line]
    assert selected == [
        "test_sampled[1]",
        "test_sampled[4]",
        "test_plain[0]",
        "test_plain[1]",
        "test_both[0-sqlite]",
        "test_both[0-postgres]",
        "test_both[1-sqlite]",
        "test_only[postgres]",
    ]


@pytest.mark.parametrize(("in_ci", "outcome"), [(True, pytest.fail.Exception), (False, pytest.skip.Exception)])
def test_missing_external_program_fails_a_test_in_ci_but_only_skips_it_elsewhere(monkeypatch, in_ci, outcome):
    monkeypatch.setattr(programs, "IN_CI", in_ci)

    with pytest.raises((pytest.fail.Exception, pytest.skip.Exception), match="no-such-program is not") as raised:
        programs.require_program("no-such-program")

    assert raised.type is outcome
