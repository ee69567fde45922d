"""Finds the tests of one feature, for `make test FEATURE=NAME`. `features.toml` says which tests those are."""

import re
import textwrap
import tomllib
from collections.abc import Iterable
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
FEATURES: dict[str, list[str]] = tomllib.loads(Path(__file__).with_name("features.toml").read_text())

_TEST_FUNCTION = re.compile(r"^ *(?:async )?def (test_\w+)", re.MULTILINE)


def pattern_of(texts: Iterable[str]) -> re.Pattern[str]:
    """Return a pattern that finds any of these texts at the start of a word."""
    return re.compile(f"(?<![a-z])(?:{'|'.join(map(re.escape, texts))})")


def functions_in(file: Path) -> list[str]:
    """Return the ids of a file's test functions, without importing it."""
    path = file.relative_to(ROOT).as_posix()
    return [f"{path}::{name}" for name in _TEST_FUNCTION.findall(file.read_text("utf-8"))]


class FeatureFilter:
    """A pytest plug-in that selects the tests of one feature."""

    def __init__(self, feature: str) -> None:
        if feature not in FEATURES:
            names = textwrap.fill(", ".join(sorted(FEATURES)), width=100, break_on_hyphens=False)
            raise pytest.UsageError(f"There is no feature {feature!r}. Choose one of these:\n{names}")
        self._pattern = pattern_of(FEATURES[feature])

    def pytest_ignore_collect(self, collection_path: Path) -> bool | None:
        """Skip the files without a test of the feature, because importing them all takes longer than most features."""
        if collection_path.match("test_*.py") and not any(map(self._pattern.search, functions_in(collection_path))):
            return True
        return None

    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        items[:] = [item for item in items if self._pattern.search(item.nodeid.partition("[")[0])]
