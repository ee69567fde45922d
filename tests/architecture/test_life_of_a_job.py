"""The functions that ARCHITECTURE.md names in the life of a job are the ones that a plain job runs."""

import re
import sys
import threading
from pathlib import Path
from types import FrameType

import relet
from relet import App

PACKAGE = Path(relet.__file__).parent
PAGE = (Path(__file__).parents[2] / "ARCHITECTURE.md").read_text()
FUNCTION = re.compile(r"`([\w.]+)\(\)`")
"""The page writes `name()` for a function that a plain job runs."""


def passages(url: str) -> list[str]:
    """Return the numbered steps, and this engine's cells of the table below them."""
    section = PAGE.partition("## The life of a job")[2].partition("\n## ")[0]
    steps = re.findall(r"^\d+\. .*(?:\n {3}.*)*", section, re.MULTILINE)
    column = 2 if url.startswith("sqlite") else 3
    return steps + [line.split("|")[column] for line in section.splitlines() if line.startswith("|")]


def trace_one_job(url: str) -> set[tuple[str, str]]:
    """Return the name and the file of every function that is called from a job's enqueue to its result."""
    calls: set[tuple[str, str]] = set()

    def record(frame: FrameType, event: str, _argument: object) -> None:
        if event == "call":
            calls.add((frame.f_code.co_qualname, frame.f_code.co_filename))

    with App(url) as app:

        @app.task(name="double")
        def double(n: int) -> int:
            return 2 * n

        threading.setprofile(record)
        sys.setprofile(record)
        try:
            job = double.enqueue(4)
            with app.worker():
                assert job.result() == 8
        finally:
            sys.setprofile(None)
            threading.setprofile(None)
    return calls


def test_plain_job_calls_every_named_function_in_the_named_file(shared_url: str):
    calls = trace_one_job(shared_url)
    named = [(name, text) for text in passages(shared_url) for name in FUNCTION.findall(text)]

    not_called = [
        name
        for name, text in named
        if not any((name, str(PACKAGE / file)) in calls for file in re.findall(r"`([\w/]+\.py)`", text))
    ]

    assert len(named) > 10
    assert not_called == []


def test_reading_list_starts_at_names_that_its_files_define():
    rows = re.findall(r"^\| `([\w/]+\.(?:py|sql))` \| (.*?) \|", PAGE.partition("## A reading list")[2], re.MULTILINE)
    names = [(file, name) for file, cell in rows for name in re.findall(r"(\w+)`", cell)]

    undefined = [
        (file, name)
        for file, name in names
        if not re.search(rf"(def|class|name:) {name}\b", (PACKAGE / file).read_text())
    ]

    assert len(names) > 20
    assert undefined == []
