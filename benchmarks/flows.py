"""What durable flows cost: a step against a plain job, plain jobs beside sleeping flows, and a killed worker."""

from __future__ import annotations

import statistics
from collections.abc import Iterator

from benchmarks import raw
from benchmarks.figures import Drain, Figure, drain, drain_jobs, killed
from benchmarks.ground import Ground
from benchmarks.peers.adapters.probe import STEPS
from benchmarks.tasks import hold_in_flow, sleeper, steps
from relet.app.task import AnyTask
from relet.job.state import State

AT_ONCE = 50_000


def flow_figures(ground: Ground, scale: int) -> Iterator[Figure]:
    """All of them."""
    plain = drain(ground, 10_000 * scale, 1)
    flows = _flows(ground, ground.fresh(), steps, 1_000 * scale, State.SUCCEEDED)
    rate, cpu_us = flows.rate * STEPS, flows.worker_us / STEPS
    yield Figure(ground.engine, "steps, one worker process", rate, "steps/s", rate / plain.rate, "plain jobs")
    yield Figure(ground.engine, "worker's CPU a step", cpu_us, "µs", cpu_us / plain.worker_us, "a plain job")
    yield _beside_sleepers(ground, 10_000 * scale, 10_000 * scale)
    if ground.long:
        yield _beside_sleepers(ground, 1_000_000, 10_000 * scale)
    again = [killed(ground, f"flow{number}", hold_in_flow) for number in range(scale)]
    yield Figure(ground.engine, "step of a killed process runs again", max(again), "s", note=f"worst of {scale}")


def _flows(ground: Ground, url: str, task: AnyTask, count: int, state: State) -> Drain:
    """Run so many flows until they are in this state."""
    jobs = [task.new_job(job_id, (STEPS,), {}) for job_id in raw.IDS.jobs(count)]
    found = drain_jobs(ground, url, jobs)
    with ground.opened(url) as store:
        last = store.insights.job(jobs[-1].id)
    if last is None or last.state is not state or last.attempt:
        raise RuntimeError(f"the measured flows did not become {state}: {last}")
    return found


def _beside_sleepers(ground: Ground, sleepers: int, total: int) -> Figure:
    """Each flow has really run to its sleep. The store with them and one without take turns, three times."""
    crowded, empty = ground.fresh(), ground.fresh()
    for made in range(0, sleepers, AT_ONCE):
        _flows(ground, crowded, sleeper, min(AT_ONCE, sleepers - made), State.SCHEDULED)
    rates = [[drain_jobs(ground, url, raw.jobs(total)).rate for url in (crowded, empty)] for _ in range(3)]
    beside, alone = map(statistics.median, zip(*rates, strict=True))
    return Figure(ground.engine, f"drain beside {sleepers:,} sleeping flows", beside, "jobs/s", beside / alone, "none")
