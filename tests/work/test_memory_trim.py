"""A worker returns the memory that its jobs have freed, and short jobs do not pay for that."""

from pathlib import Path

import pytest

from relet.clock import ManualClock
from relet.job.outcome import Ended, Outcome
from relet.work import memory_trim
from tests.support.programs import IS_FREE_THREADED
from tests.support.units import SECOND
from tests.work.executors.test_fork_servers import run_python
from tests.work.runs.test_runner import RunnerRig

MB = 2**20
EXPORTS = """
import asyncio, threading, time
from relet import App
from relet.runtime.platform.host import rss_bytes
from relet.work import memory_trim

if {is_control}:
    memory_trim.find_malloc_trim = lambda: None
app = App("sqlite:///jobs.db")
all_threads = threading.Barrier(5)
kept = []

def load():
    rows = [b"x" * (600 + n % 50 * 40) for n in range(25_000)]
    kept.append(bytes(5000))  # It lies above the rows, so that `free` cannot shrink the heap.
    all_threads.wait(30)

@app.task
def plain() -> None:
    load()

@app.task
async def awaited() -> None:
    await asyncio.to_thread(load)

with app.worker(slots=5, lock_dir="locks"):
    before = rss_bytes()
    for job in [{task}.enqueue() for _ in range(5)]:
        job.result("60s")
    for _ in range(100 if {is_control} else 3000):
        if rss_bytes() - before < 60 * 2**20:
            print("returned")
            break
        time.sleep(0.01)
"""


@pytest.mark.slow
@pytest.mark.skipif(memory_trim.find_malloc_trim() is None, reason="only glibc keeps memory for each thread")
@pytest.mark.skipif(IS_FREE_THREADED, reason="this build allocates objects with mimalloc, which Relet cannot trim")
@pytest.mark.parametrize(("task", "is_control"), [("plain", False), ("awaited", False), ("plain", True)])
def test_worker_shrinks_after_large_jobs(tmp_path: Path, task: str, is_control: bool) -> None:
    done = run_python(tmp_path, EXPORTS.format(task=task, is_control=is_control))
    assert (done.returncode, "returned" in done.stdout) == (0, not is_control), done.stderr


class Process:
    """A process with a runner, whose size the test sets."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.size = 100 * MB
        self.trims: list[int] = []
        self.rig = RunnerRig()
        self._clock = ManualClock()
        monkeypatch.setattr(memory_trim, "rss_bytes", lambda: self.size)
        monkeypatch.setattr(memory_trim, "find_malloc_trim", lambda: self.trims.append)
        self._memory = memory_trim.MemoryTrim(self.rig.runner)

    def end(self, run) -> None:
        """End a run, and let the watchdog make its checks."""
        self.rig.runner.end(run, Outcome(Ended.RELEASE))
        while self._memory.check(self._clock.steady()) is not None:
            self._clock.advance(SECOND)


def test_jobs_that_allocate_little_cause_no_trim(monkeypatch: pytest.MonkeyPatch) -> None:
    process = Process(monkeypatch)
    for number in range(1, 11):
        process.size += MB
        process.end(process.rig.begin(number))
    assert not process.trims


def test_heap_is_trimmed_again_when_the_job_that_held_the_memory_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    process = Process(monkeypatch)
    large = process.rig.begin(1)
    process.size += 500 * MB
    process.end(process.rig.begin(2))
    process.end(process.rig.begin(3))
    assert len(process.trims) == 1

    process.end(large)
    process.end(process.rig.begin(4))
    assert len(process.trims) == 2
