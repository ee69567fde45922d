"""Chooses the tests of each run, by adding markers. A "case" is one parametrized variant of a test function.

- `make test` leaves out the markers `slow` and `system`. That leaves the first cheap case of each function.
- `.ci/run` leaves out `release` and `other_fifth`. That leaves the cheap cases, the guarantees, and a fifth of the rest.
- `make test-release` leaves out nothing.

CONTRIBUTING.md lists the rules. They only add markers, so running pytest on a file still runs all of its cases.
"""

import os
import tomllib
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cache
from hashlib import sha256
from pathlib import Path

import pytest

from tests.support.timings import ENGINES, group_of, split_case

SOURCE = Path(__file__).parents[2] / "src"

SCALE = int(os.environ.get("RELET_TEST_SCALE", "1"))
"""How many times more seeds and combinations the generated tests try. Use it for a long search, such as before a release."""

SYSTEM_TEST_SECONDS = 900
"""The time limit of a system test, which may compile a program or fail over a cluster. pyproject.toml has the default."""

GROUP_SECONDS = 1 / 3
"""The processor time that every run of CI gives to one function on one engine. The cases that do not fit take turns."""

GUARANTEES: dict[str, list[str]] = tomllib.loads(Path(__file__).with_name("guarantees.toml").read_text())

ON_BOTH_ENGINES = ("tests/store/", "tests/crash/", "tests/atomic/", "tests/move/", "tests/upgrade/")
"""The folders whose repeats on PostgreSQL are all candidates for CI."""

WITHOUT_IO = ("tests/rules/", "tests/job/", "tests/codec/", "tests/formats/")
"""The folders whose cases are so cheap that `make test` does not stop at the first."""

NEED_MORE_PROGRAMS = (
    "rabbitmq",
    "test_workflows_pass_actionlint",
    "test_zsh_",
    "tests/app/wasm/test_languages.py",
    "tests/crash/test_files.py",
    "tests/crash/test_power_loss.py",
    "tests/crash/test_processes.py",
    "tests/deploy/test_alerts.py",
    "tests/deploy/test_chart_",
    "tests/deploy/test_files.py",
    "tests/docs/test_agent_recipes.py",
    "tests/protocol/test_lease.py",
    "tests/runtime/test_windows.py",
    "tests/supervise/test_systemd_unit.py",
    "tests/web/remote/",
    "tests/web/test_behind_proxy.py",
    "tests/web/test_sign_on_guide.py",
)
"""A system test whose id contains one of these texts needs a program that CI does not install."""


@cache
def current_fifth() -> int:
    """Return which fifth of the expensive cases runs, from 1 to 5. The same source always gets the same one."""
    if not (chosen := os.environ.get("RELET_TEST_FIFTH")):
        return fifth_of_source(SOURCE)
    if chosen not in ("1", "2", "3", "4", "5"):
        raise pytest.UsageError(f"RELET_TEST_FIFTH must be a number from 1 to 5, not {chosen!r}.")
    return int(chosen)


def fifth_of_source(source: Path) -> int:
    files = (path for path in sorted(source.rglob("[!.]*")) if path.is_file() and "__pycache__" not in path.parts)
    return _fifth_of(b"".join(file.read_bytes() for file in files))


def assign_levels(items: Sequence[pytest.Item], timings: Mapping[str, float], fifth: int) -> None:
    """Add the markers by which the runs select their tests. `timings` has the seconds of the groups that are not cheap."""
    for item in items:
        if item.get_closest_marker("system"):
            item.add_marker(pytest.mark.timeout(SYSTEM_TEST_SECONDS * SCALE))
            if any(text in item.nodeid for text in NEED_MORE_PROGRAMS):
                item.add_marker(pytest.mark.release)
    python_only = _without("system", items)
    for item in _guarantees(python_only):
        item.add_marker(pytest.mark.smoke)
    for item in (*_engine_repeats(python_only), *_seed_repeats(python_only)):
        item.add_marker(pytest.mark.slow)
        if not item.get_closest_marker("smoke"):
            item.add_marker(pytest.mark.release)
    for item in python_only:
        if group_of(item.nodeid) in timings:
            item.add_marker(pytest.mark.slow)
    for item in _further_cases(_without("slow", python_only)):
        item.add_marker(pytest.mark.slow)
    for item in _expensive_cases(_without("smoke", _without("release", items)), timings):
        if _fifth_of(item.nodeid.encode()) != fifth:
            item.add_marker(pytest.mark.other_fifth)


def _guarantees(items: Iterable[pytest.Item]) -> Iterator[pytest.Item]:
    """Yield the cases that test a guarantee on SQLite or PostgreSQL."""
    functions = {function for tests in GUARANTEES.values() for function in tests}
    for item in items:
        function, engine, _ = split_case(item.nodeid)
        if function in functions and engine in (None, "sqlite", "file", "postgres"):
            yield item


def _expensive_cases(items: Iterable[pytest.Item], timings: Mapping[str, float]) -> Iterator[pytest.Item]:
    """Yield the system tests, and the cases that do not fit into their group's time."""
    cases = Counter()
    for item in items:
        group = group_of(item.nodeid)
        cases[group] += 1
        if item.get_closest_marker("system") or cases[group] * timings.get(group, 0) > GROUP_SECONDS:
            yield item


def _engine_repeats(items: Iterable[pytest.Item]) -> Iterator[pytest.Item]:
    """Yield the cases that repeat another case on an engine that CI leaves out."""
    situations = defaultdict(dict)
    for item in items:
        function, engine, words = split_case(item.nodeid)
        if engine:
            situations[function, *words][engine] = item
    files_on_postgres = set()
    for cases in situations.values():
        for engine in sorted(cases, key=ENGINES.index)[1:]:
            item = cases[engine]
            if engine == "postgres" and (item.nodeid.startswith(ON_BOTH_ENGINES) or item.path not in files_on_postgres):
                files_on_postgres.add(item.path)
            else:
                yield item


def _seed_repeats(items: Iterable[pytest.Item]) -> Iterator[pytest.Item]:
    """Yield the cases with a further value of `seed`, or of a parameter that the marker `repeats` names."""
    first_values = {}
    for item in items:
        if hasattr(item, "callspec"):
            marker = item.get_closest_marker("repeats")
            values = [item.callspec.params[name] for name in marker.args] if marker else []
            values.append(item.callspec.params.get("seed"))
            if first_values.setdefault(_function_of(item), values) != values:
                yield item


def _further_cases(items: Iterable[pytest.Item]) -> Iterator[pytest.Item]:
    functions = set()
    for item in items:
        if _function_of(item) in functions and not item.nodeid.startswith(WITHOUT_IO):
            yield item
        functions.add(_function_of(item))


def _without(marker: str, items: Iterable[pytest.Item]) -> list[pytest.Item]:
    return [item for item in items if not item.get_closest_marker(marker)]


def _function_of(item: pytest.Item) -> str:
    return item.nodeid.partition("[")[0]


def _fifth_of(content: bytes) -> int:
    return int.from_bytes(sha256(content).digest()) % 5 + 1
