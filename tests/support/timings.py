"""Records how much processor time the tests take, in `timings.toml`. `tiers.py` chooses tests by that record.

The cases of one function on one engine form a "group", which the record lists with the mean time of a case. A case's time
includes its child processes and PostgreSQL, but not the fixtures that last for the whole session.
"""

import json
import re
import resource
import tomllib
from collections import defaultdict
from collections.abc import Generator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from statistics import mean

import psutil
import pytest

ROOT = Path(__file__).parents[2]
RECORD = Path(__file__).with_name("timings.toml")
HEADER = "# Seconds of processor time for one case of each test that is not cheap. `make timings` writes this file.\n"

CHEAP_SECONDS = 0.1
"""A case is cheap if it takes less than this. The record leaves it out, so a new test also counts as cheap."""

NOISE = 1.5
"""A recorded time stays unless a new measurement differs by more than this factor, which keeps diffs short."""

ENGINES = ("sqlite", "file", "memory", "postgres", "stdlib", "sqlite+stdlib", "cluster", "relay")
"""The words that name an engine in the id of a case. If cases differ only in that word, the earliest is the original."""


def split_case(case: str) -> tuple[str, str | None, list[str]]:
    """Split the id of a case into its function, its engine, and the other words of its parameters."""
    function, _, parameters = case.partition("[")
    words = parameters.removesuffix("]").split("-")
    engine = next((word for word in words if word in ENGINES), None)
    if engine:
        words.remove(engine)
    return function, engine, words


def group_of(case: str) -> str:
    function, engine, _ = split_case(case)
    return f"{function}[{engine}]" if engine else function


def read_record(record: Path = RECORD) -> dict[str, float]:
    """Return the seconds of one case, by group."""
    files = tomllib.loads(record.read_text("utf-8"))
    return {f"{file}::{name}": seconds for file, groups in files.items() for name, seconds in groups.items()}


def update_record(measured: Mapping[str, Sequence[float]], record: Path = RECORD) -> None:
    """Write the times of the measured groups, keep those of the others, and drop the tests that no longer exist."""
    times = read_record(record)
    for group, seconds in measured.items():
        new = mean(seconds)
        if group not in times or not times[group] / NOISE <= new <= times[group] * NOISE:
            times[group] = float(f"{new:.1g}") if new >= CHEAP_SECONDS else 0
    names = {file.relative_to(ROOT).as_posix(): _names_in(file) for file in (ROOT / "tests").rglob("test_*.py")}
    files = defaultdict(list)
    for group, seconds in sorted(times.items()):
        file, _, name = group.partition("::")
        if seconds and re.split(r"\W", name)[0] in names.get(file, ()):
            files[file].append(f"{name if name.isidentifier() else json.dumps(name)} = {seconds:g}\n")
    record.write_text(HEADER + "".join(f'\n["{file}"]\n{"".join(lines)}' for file, lines in files.items()), "utf-8")


def _names_in(file: Path) -> set[str]:
    return set(re.findall(r"\b[Tt]est\w+", file.read_text("utf-8")))


def processor_seconds() -> float:
    """Return the processor time of this process and of all its descendants, whether they have ended or not."""
    usages = map(resource.getrusage, (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
    seconds = sum(usage.ru_utime + usage.ru_stime for usage in usages)
    for process in psutil.Process().children(recursive=True):
        with suppress(psutil.Error):
            times = process.cpu_times()
            seconds += times.user + times.system + times.children_user + times.children_system
    return seconds


class Stopwatch:
    """A pytest plug-in that adds each case's processor time to its last report, which xdist passes to the `Recorder`."""

    def __init__(self) -> None:
        self._started = 0.0

    def pytest_runtest_logstart(self) -> None:
        self._started = processor_seconds()

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef: pytest.FixtureDef[object]) -> Generator[None, object, object]:
        if fixturedef.scope != "session":
            return (yield)
        used = processor_seconds() - self._started
        try:
            return (yield)
        finally:
            self._started = processor_seconds() - used

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_makereport(self, item: pytest.Item, call: pytest.CallInfo[None]) -> None:
        if call.when == "teardown":
            item.user_properties.append(("processor_seconds", processor_seconds() - self._started))


class Recorder:
    """A pytest plug-in that writes the times of the cases that have passed into the record."""

    def __init__(self) -> None:
        self._passed: set[str] = set()
        self._measured: dict[str, list[float]] = defaultdict(list)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.when == "call" and report.passed:
            self._passed.add(report.nodeid)
        elif report.when == "teardown" and report.nodeid in self._passed:
            self._measured[group_of(report.nodeid)].append(dict(report.user_properties)["processor_seconds"])

    def pytest_sessionfinish(self) -> None:
        update_record(self._measured)
