"""Sorts the tests into three fixed tiers.

- `make test` runs the tests without a marker.
- `make test-full` adds the tests marked `slow`. They also need only Python packages.
- `make test-system` runs the tests marked `system`, which need outside programs.

Outside `tests/store`, a variant that repeats a test on PostgreSQL counts as `slow`, except for the first in each file.

A test with many similar variants can carry `quick_sample(n)`. Every n-th of its variants then runs in `make test`,
starting with the first, and the others count as `slow`.
"""

import os
from collections import Counter
from collections.abc import Iterable, Sequence
from pathlib import Path

import pytest

SCALE = int(os.environ.get("RELET_TEST_SCALE", "1"))
"""How many times more seeds and combinations the generated tests try. Use it for a long search, such as before a release."""


SYSTEM_TEST_SECONDS = 900
"""The time limit of a system test, which may compile a program or fail over a cluster. pyproject.toml has the default."""


def extend_time_limit_of_system_tests(items: Iterable[pytest.Item]) -> None:
    for item in items:
        if item.get_closest_marker("system"):
            item.add_marker(pytest.mark.timeout(SYSTEM_TEST_SECONDS * SCALE))


def mark_postgres_repeats_slow(items: Sequence[pytest.Item]) -> None:
    """Add the marker `slow` to the PostgreSQL variants above the store layer, except for the first in each file."""
    quick = [item for item in items if not (item.nodeid.startswith("tests/store/") or item.get_closest_marker("slow"))]
    with_other_engine = {_function_of(item) for item in quick if not _is_postgres_variant(item)}
    files_seen: set[Path] = set()
    for item in quick:
        if _is_postgres_variant(item) and _function_of(item) in with_other_engine:
            if item.path in files_seen:
                item.add_marker(pytest.mark.slow)
            files_seen.add(item.path)


def mark_unsampled_variants_slow(items: Iterable[pytest.Item]) -> None:
    """Add the marker `slow` to the variants that `quick_sample` leaves out of `make test`."""
    variants_seen: Counter[str] = Counter()
    for item in items:
        sample = item.get_closest_marker("quick_sample")
        if sample is None or item.get_closest_marker("slow"):
            continue
        function = _function_of(item)
        if variants_seen[function] % sample.args[0] != 0:
            item.add_marker(pytest.mark.slow)
        variants_seen[function] += 1


def _function_of(item: pytest.Item) -> str:
    return item.nodeid.partition("[")[0]


def _is_postgres_variant(item: pytest.Item) -> bool:
    return "postgres" in item.name.partition("[")[2].removesuffix("]").split("-")
