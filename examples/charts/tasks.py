"""The chart service's app: a task that draws charts, and a routine that deletes old ones."""

from __future__ import annotations

import os
from pathlib import Path
from time import monotonic

import msgspec

from examples.charts.draw import draw
from examples.charts.faults import Fault, InvalidChart
from examples.charts.order import Order, Request
from examples.charts.storage import ChartStorage
from relet import App, Job, Retry

FOLDER = Path(os.environ.get("CHARTS_FOLDER", "charts")).absolute()
KEEP_S = 30 * 24 * 3600
"""The number of seconds for which charts are kept."""

app = App()
storage = ChartStorage(FOLDER / "shelf")


class Drawn(msgspec.Struct, frozen=True):
    """The result of a render job. The chart is in storage unless `faults` lists errors."""

    width: int = 0
    height: int = 0
    new: bool = False
    """True if this run stored the chart, and False if the chart already existed."""
    took: float = 0
    """The rendering time in seconds."""
    faults: tuple[Fault, ...] = ()


@app.task(
    name="charts.render",
    queue="charts",
    unique="{key}",
    executor="process",
    timeout="20s",
    memory="1G",
    retry=Retry(2, on=()),  # With a single attempt, a chart whose worker is killed would become a dead letter.
)
def render(key: str, order: Order) -> Drawn:
    """Draw a chart and store it. The specification is untrusted, so the task runs in a process that can be killed.

    An invalid specification is returned as a result instead of failing the job. Only its sender can fix it, so a dead
    letter would be of no use to an operator.
    """
    started_at = monotonic()
    if storage.get(key, order.format) is not None:
        return Drawn()
    try:
        image = draw(order)
    except InvalidChart as error:
        return Drawn(faults=error.faults)
    new = storage.put(key, order.format, image.content)
    return Drawn(image.width, image.height, new, round(monotonic() - started_at, 3))


@app.routine(every="1h", timeout="5m")
def sweep() -> int:
    """Delete expired charts."""
    return storage.sweep(KEEP_S)


def enqueue(order: Order, request: Request) -> Job[Drawn]:
    """Return the job that draws an order: a new job, or the unfinished job for the same chart.

    A request with `notify` always gets its own job. That job waits for the existing one, and then finds the chart in
    storage.
    """
    call = render.options(priority=request.priority, notify=request.notify)
    job = call.enqueue(order.key, order)
    if job.created or request.notify is None:
        return job
    return call.options(unique=False, after=job, on_dep_failure="run").enqueue(order.key, order)
