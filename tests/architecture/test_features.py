"""`tests/support/features.toml` keeps up with the tests, so that `make test FEATURE=NAME` finds them."""

import subprocess
import sys
from functools import cache

import pytest

from tests.support.features import FEATURES, ROOT, FeatureFilter, functions_in, pattern_of

pytestmark = pytest.mark.slow  # `make check` runs them.


@cache
def functions_by_file() -> dict[str, str]:
    files = (ROOT / "tests").rglob("test_*.py")
    return {str(file.relative_to(ROOT)): "\n".join(functions_in(file)) for file in files}


def test_every_test_file_has_a_feature():
    pattern = pattern_of(text for texts in FEATURES.values() for text in texts)

    without = [file for file, functions in functions_by_file().items() if not pattern.search(functions)]

    assert without == [], "Add a word of each file's name to its feature in tests/support/features.toml."


def test_every_text_of_a_feature_finds_a_test():
    functions = "\n".join(functions_by_file().values())

    unused = [text for texts in FEATURES.values() for text in texts if not pattern_of([text]).search(functions)]

    assert unused == [], "Correct or delete these texts in tests/support/features.toml."


def test_feature_has_its_own_files_and_its_tests_in_other_files():
    command = [sys.executable, "-m", "pytest", "--collect-only", "-q", "--feature=chunks"]

    lines = subprocess.check_output(command, cwd=ROOT, text=True).splitlines()

    found = {line.partition("[")[0] for line in lines if "::" in line}
    assert found > set(functions_in(ROOT / "tests/store/contract/test_chunks.py"))
    assert any("chunk" not in test.partition("::")[0] for test in found)
    assert [test for test in found if "chunk" not in test and "park" not in test] == []


def test_unknown_feature_is_refused_with_the_known_ones():
    with pytest.raises(pytest.UsageError, match=r"(?s)no feature 'chunk'.*celery, chunks, claiming"):
        FeatureFilter("chunk")
