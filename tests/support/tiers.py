"""Sorts the tests into three levels. A "case" is one parametrized variant of a test function.

- `make test` runs the first case of each function that is not marked `slow` or `system`.
- `.ci/run` adds all other cases, except those that get the marker `release` here.
- `make test-release` runs those: the repeats on other engines and with further seeds, and most system tests.

CONTRIBUTING.md lists the rules. They only add markers, so running pytest on a file still runs all of its cases.
"""

import os
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence

import pytest

SCALE = int(os.environ.get("RELET_TEST_SCALE", "1"))
"""How many times more seeds and combinations the generated tests try. Use it for a long search, such as before a release."""

SYSTEM_TEST_SECONDS = 900
"""The time limit of a system test, which may compile a program or fail over a cluster. pyproject.toml has the default."""

ENGINES = ("sqlite", "file", "memory", "postgres", "stdlib", "sqlite+stdlib", "cluster", "relay")
"""The words that name an engine in the id of a case. If cases differ only in that word, the earliest is the original."""

ON_BOTH_ENGINES = ("tests/store/", "tests/crash/", "tests/atomic/", "tests/move/", "tests/upgrade/")
"""The folders whose repeats on PostgreSQL all run in CI."""

WITHOUT_IO = ("tests/rules/", "tests/job/", "tests/codec/", "tests/formats/")
"""The folders whose cases are so cheap that `make test` does not stop at the first."""


def assign_levels(items: Sequence[pytest.Item]) -> None:
    """Add the markers `slow` and `release`, by which the levels select their tests."""
    for item in items:
        if item.get_closest_marker("system"):
            item.add_marker(pytest.mark.timeout(SYSTEM_TEST_SECONDS * SCALE))
            if not item.get_closest_marker("smoke"):
                item.add_marker(pytest.mark.release)
    python_only = _without("system", items)
    for item in (*_engine_repeats(python_only), *_seed_repeats(python_only)):
        item.add_marker(pytest.mark.slow)
        item.add_marker(pytest.mark.release)
    for item in _further_cases(_without("slow", python_only)):
        item.add_marker(pytest.mark.slow)


def _engine_repeats(items: Iterable[pytest.Item]) -> Iterator[pytest.Item]:
    """Yield the cases that repeat another case on an engine that CI leaves out."""
    situations = defaultdict(dict)
    for item in items:
        words = item.name.partition("[")[2].removesuffix("]").split("-")
        if engine := next((word for word in words if word in ENGINES), None):
            words.remove(engine)
            situations[_function_of(item), *words][engine] = item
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
