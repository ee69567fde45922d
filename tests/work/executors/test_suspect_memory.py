"""Test which suspects start and which are ended, in a container of 1,000 MB whose processes are only numbers."""

import os

import pytest
from msgspec.structs import replace

from relet import App
from relet.job.job import Options
from relet.job.outcome import Ended
from relet.work.executors import suspect_memory
from relet.work.executors.suspect_memory import MAX_POSTPONEMENTS, MAX_WAITS_IN_LINE, SuspectMemory
from relet.work.registry import RegisteredTask
from relet.work.runs.run import NullExecutor, Run
from tests.work.factories import claim

MB = 1_000_000
app = App("sqlite:///:memory:")


@app.task
def export(): ...


@app.task(at_most_once=True)
def pay(): ...


class Child:
    def __init__(self, run):
        self.run = run
        self.killed = False

    def kill(self):
        self.killed = True


def run_of(task=export, **options):
    run = Run(claim(1), RegisteredTask(task, task.fn), b"s" * 16, None, NullExecutor())
    run.options = Options(**options)
    return run


class Container:
    """A worker of 100 MB, whose children are as large. A child also serves as its own process id."""

    limit_bytes = 1000 * MB

    def __init__(self, monkeypatch):
        self.sizes = {os.getpid(): 100, "neighbour": 0}
        self.subprocesses = {}
        self.readings = 0
        self.events = []
        monkeypatch.setattr(suspect_memory, "find_memory_limit", lambda: self)
        monkeypatch.setattr(suspect_memory, "process_bytes", lambda pid: self.sizes[pid] * MB)
        monkeypatch.setattr(suspect_memory, "descendants", lambda pid: self.subprocesses.get(pid, ()))
        self.memory = SuspectMemory(lambda event, **_: self.events.append(event))
        self.memory.measure_worker()

    def used_bytes(self):
        self.readings += 1
        return sum(self.sizes.values()) * MB

    def admit(self, run):
        return self.memory.admit(run, is_forked=False)

    def spawn(self, task=export, **options):
        child = Child(run_of(task, **options))
        assert self.admit(child.run) is None
        self.memory.add(child, child.run, is_forked=False)
        return child

    def begin(self, task=export, **options):
        child = self.spawn(task, **options)
        self.grow(child, 100)
        self.memory.begin(child, child)
        child.run.begun = True
        return child

    def grow(self, process, megabytes):
        for _ in range(megabytes // 5):
            self.sizes[process] = self.sizes.get(process, 0) + 5
            self.memory.check()

    def fill(self, process):
        """Let a process grow until the container is 98% full."""
        self.grow(process, 980 - sum(self.sizes.values()))

    def exit(self, child):
        del self.sizes[child]
        return self.memory.remove(child)


@pytest.fixture
def box(monkeypatch):
    return Container(monkeypatch)


def test_job_that_fills_the_container_is_charged_a_crash(box):
    child = box.begin()
    box.fill(child)
    outcome = box.exit(child)
    assert child.killed
    assert outcome.ended is Ended.CRASH
    assert "out of memory (1.0 GB). The job had grown by 775 MB" in outcome.error


def test_subprocess_counts_as_growth_of_its_job(box):
    child = box.begin()
    box.subprocesses[child] = ["ffmpeg"]
    box.fill("ffmpeg")
    assert box.exit(child).ended is Ended.CRASH


def test_job_may_use_96_percent_of_the_limit(box):
    child = box.begin()
    box.grow(child, 760)
    assert not child.killed
    assert box.exit(child) is None


@pytest.mark.parametrize("own_growth", [0, 600])
def test_suspect_is_postponed_if_a_neighbour_fills_the_container(box, own_growth):
    child = box.begin()
    box.grow(child, own_growth)
    box.fill("neighbour")
    outcome = box.exit(child)
    assert (outcome.ended, outcome.started) == (Ended.SNOOZE, True)


def test_growing_suspect_beside_a_large_neighbour_waits_until_that_has_ended(box):
    box.grow("neighbour", 300)
    child = box.begin()
    box.fill(child)
    outcome = box.exit(child)
    assert outcome.ended is Ended.SNOOZE
    assert not box.admit(run_of(**outcome.option_changes)).started
    box.sizes["neighbour"] = 0
    assert box.admit(run_of(**outcome.option_changes)) is None


def test_growing_suspect_is_ended_instead_of_a_larger_one_and_is_charged_once_it_is_alone(box):
    growing, large = box.begin(), box.begin()
    box.grow(large, 450)
    box.fill(growing)
    assert (growing.killed, large.killed) == (True, False)
    outcome = box.exit(growing)
    assert outcome.ended is Ended.SNOOZE
    box.exit(large)
    again = box.begin(**outcome.option_changes)
    box.fill(again)
    assert box.exit(again).ended is Ended.CRASH


def test_only_as_many_suspects_start_as_fit_and_the_others_wait_in_line(box):
    for _ in range(7):
        box.spawn()
    outcome = box.admit(run_of())
    assert (outcome.ended, outcome.started, outcome.option_changes) == (Ended.SNOOZE, False, None)
    assert box.memory.admit(run_of(), is_forked=True) is None
    assert box.admit(run_of(false_starts=MAX_WAITS_IN_LINE)).option_changes["memory_postponements"] == 1


def test_import_that_is_larger_than_expected_gives_way_to_a_running_job(box):
    running, importing = box.begin(), box.spawn(pay)
    box.fill(importing)
    outcome = box.exit(importing)
    assert (outcome.ended, outcome.started, running.killed) == (Ended.SNOOZE, False, False)


def test_first_of_several_oversized_imports_goes_on_and_shows_what_the_others_need(box):
    first, *others = children = [box.spawn() for _ in range(3)]
    for child in children:
        box.grow(child, 295)
    assert [child.killed for child in children] == [False, True, True]
    for child in others:
        box.exit(child)
    box.memory.begin(first, first)
    box.spawn()
    assert box.admit(run_of()) is not None


def test_job_for_which_no_child_fits_starts_anyway_in_the_end(box):
    box.grow("neighbour", 790)
    run = run_of()
    while outcome := box.admit(run):
        run.options = replace(run.options, **outcome.option_changes)
    assert box.events == ["job.waits_for_memory"] * MAX_POSTPONEMENTS + ["job.starts_without_memory"]
    assert not box.begin(memory_postponements=MAX_POSTPONEMENTS).killed


@pytest.mark.parametrize(
    ("neighbour", "postponements", "ended"), [(300, 6, Ended.CRASH), (600, 6, Ended.SNOOZE), (600, 12, Ended.CRASH)]
)
def test_growing_job_is_charged_in_the_end_but_much_later_beside_a_larger_neighbour(
    box, neighbour, postponements, ended
):
    box.grow("neighbour", neighbour)
    child = box.begin(memory_postponements=postponements)
    box.fill(child)
    assert box.exit(child).ended is ended


def test_job_that_must_not_repeat_is_not_ended_for_a_neighbour(box):
    child = box.begin(pay)
    box.fill("neighbour")
    assert not child.killed


def test_job_that_must_not_repeat_is_not_postponed_if_it_began_just_before_its_kill(box):
    child = box.spawn(pay)
    box.fill(child)
    child.run.begun = True
    outcome = box.exit(child)
    assert (outcome.ended, outcome.started) == (Ended.RELEASE, True)


def test_nothing_is_read_without_a_suspect(box):
    assert (box.memory.check(), box.readings) == (None, 0)
    box.exit(box.begin())
    readings = box.readings
    assert (box.memory.check(), box.readings) == (None, readings)


def test_without_a_limit_every_suspect_starts_and_none_is_watched(box, monkeypatch):
    monkeypatch.setattr(suspect_memory, "find_memory_limit", lambda: None)
    children = [box.begin() for _ in range(20)]
    assert not any(child.killed for child in children)
    assert box.memory.check() is None
