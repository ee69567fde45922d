"""Every run of CI tests each promise in `tests/support/guarantees.toml` on both engines."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.tiers import GUARANTEES

pytestmark = pytest.mark.slow  # `make check` runs them.

ROOT = Path(__file__).parents[2]
USES_POSTGRES = re.compile(r"\[.*postgres|^(\w+_)?pg(_\w+)? -- ", re.MULTILINE)
"""Finds a case's parameter or fixture in the output of `pytest --fixtures-per-test`."""


def test_each_paragraph_of_the_guarantees_has_tests():
    page = (ROOT / "docs/guarantees.md").read_text("utf-8")
    promises = page[page.index("## Jobs") : page.index("## What is not promised")]
    paragraphs = [
        " ".join(text.split()) for text in promises.split("\n\n") if text and not text.startswith(("#", "**"))
    ]

    assert [words for words in GUARANTEES if not any(words in text for text in paragraphs)] == []
    assert [text for text in paragraphs if not any(words in text for words in GUARANTEES)] == []


def test_each_guarantee_has_a_case_on_each_engine_in_every_run():
    functions = sorted({function for tests in GUARANTEES.values() for function in tests})
    command = [sys.executable, "-m", "pytest", "--fixtures-per-test", "-v", "-m", "smoke and not release", *functions]

    output = subprocess.check_output(command, cwd=ROOT, text=True)

    cases = output.split(" fixtures used by ")[1:]
    for words, tests in GUARANTEES.items():
        names = {test.partition("::")[2] for test in tests}
        on_postgres = {bool(USES_POSTGRES.search(case)) for case in cases if re.match(r"\w+", case)[0] in names}
        assert on_postgres == {False, True}, words
