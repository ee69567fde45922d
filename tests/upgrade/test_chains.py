"""A chain passes its results while workers of the previous release and of this version share a store."""

from pathlib import Path

import pytest

from relet import App
from tests.support.waiting import until
from tests.upgrade.sources import sources_of
from tests.upgrade.test_side_by_side import MixedDeployment, deployment

__all__ = ["deployment"]

pytestmark = pytest.mark.system  # The earlier release comes from git.

TASKS = """
from relet import App

app = App()

@app.task(name="in_thread")
def in_thread(x: int = 0) -> int:
    return x + 1

@app.task(name="in_process", executor="process")
def in_process(x: int = 0) -> int:
    return x * 10

@app.task(name="on_loop")
async def on_loop(numbers: list[int]) -> list[int]:
    return numbers
"""
ENQUEUE = """
from relet import chain, group
from shop import *
jobs = chain(in_thread.call(1), group(in_thread.partial(), in_process.partial()), on_loop.partial()).enqueue()
print(*(job.id for job in [*jobs, in_thread.options(after=[jobs[0]]).enqueue()]))
"""


def test_outdated_worker_skips_jobs_that_need_the_previous_result_in_a_chain(
    deployment: MixedDeployment, tmp_path: Path
) -> None:
    old = sources_of("2ea93a75")
    new = Path(__file__).parents[2] / "src"
    (tmp_path / "shop.py").write_text(TASKS)
    assert deployment.start(new, "migrate", "-m", "relet", "migrate").wait(60) == 0
    assert deployment.start(new, "enqueue", "-c", ENQUEUE).wait(60) == 0

    with App(deployment.url) as app:
        _, *members, last, plain = map(app.job, (tmp_path / "enqueue.out").read_text().split())
        deployment.worker(old, "old")
        until(lambda: plain.state == "succeeded", 60, 0.05)
        assert [(job.state, job.info().claims) for job in members] == [("ready", 0)] * 2

        deployment.worker(new, "new")
        assert last.result(60) == [3, 20]
