"""The chart demo: request the gallery over HTTP, kill a worker, then print and verify the results."""

from __future__ import annotations

import signal
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import cycle
from pathlib import Path

import msgspec

from examples.charts import tasks
from examples.charts.client import Response
from examples.charts.faults import Json
from examples.charts.gallery import gallery
from examples.charts.order import build_order, read_request
from examples.charts.page import page
from examples.charts.processes import Processes
from examples.charts.service import MONITORING_PATHS
from examples.charts.verify import image_error
from examples.retry import is_met, with_retries
from relet import State
from relet.records import JobInfo

TIMEOUT_S = 120.0
FORMATS = ("svg", "png")
ROWS = [{"year": 2001, "price": 7}, {"year": 2002, "price": 9}]
INVALID_REQUESTS: dict[str, Json] = {
    "an unknown mark": {"spec": {"data": {"values": ROWS}, "mark": "barr", "encoding": {"x": {"field": "year"}}}},
    "a missing field": {"chart": "line", "data": ROWS, "x": "year", "y": "prize"},
    "bad data": {"spec": {"data": {"values": [*ROWS, "2003: 8"]}, "mark": "bar"}},
    "a remote address": {"spec": {"data": {"url": "http://data.invalid/sales.csv"}, "mark": "bar"}},
    "a file": {"spec": {"data": {"url": "file:///nonexistent/sales.csv"}, "mark": "bar"}},
    "a billion rows": {"spec": {"data": {"sequence": {"start": 0, "stop": 1e9}}, "mark": "point"}},
}
"""Requests that the service must reject, by description."""


@dataclass
class Demo:
    """The state and the steps of one run of the demo."""

    processes: Processes
    folder: Path
    started_at: float = field(default_factory=time.monotonic)
    charts: dict[tuple[str, str], str] = field(default_factory=dict[tuple[str, str], str])
    """The URL of each chart's job, by chart name and format."""
    images: dict[tuple[str, str], Response] = field(default_factory=dict[tuple[str, str], Response])
    failed_checks: int = 0
    gallery: dict[str, Json] = field(default_factory=gallery)

    def log(self, text: str) -> None:
        """Print one line, prefixed with the elapsed time."""
        print(f"{time.monotonic() - self.started_at:5.1f} s  {text}", flush=True)

    def check(self, description: str, passed: bool) -> None:
        """Print the result of a check, and count it if it failed."""
        self.failed_checks += not passed
        self.log(f"{'PASS' if passed else 'FAIL'}  {description}")

    def wait(self, condition: Callable[[], bool]) -> None:
        """Poll until `condition()` is true. Raises TimeoutError."""
        deadline = time.monotonic() + TIMEOUT_S
        while not is_met(condition):
            if time.monotonic() > deadline:
                raise TimeoutError(f"The demo timed out after waiting {TIMEOUT_S:g} s. The logs are in {self.folder}.")
            time.sleep(0.05)

    def wait_for_startup(self) -> None:
        """Wait until all workers have registered with the store."""
        wanted = self.processes.workers.keys()
        self.wait(lambda: wanted <= {worker.name for worker in tasks.app.workers.list()})
        self.log(f"Started {len(wanted)} workers and a server at {self.processes.client.url}. Output: {self.folder}")

    # ── requests ──────────────────────────────────────────────────────────────────────────────────────────────────────
    def request_gallery(self) -> None:
        """Request the whole gallery in both formats, cycling through all priorities.

        The queue is paused until all requests are in. This ensures that work remains when a worker is killed, however
        slow the server is.
        """
        with_retries(lambda: tasks.app.queues["charts"].pause("until the demo has requested all charts"))
        priorities = cycle(["low", "normal", "high", "critical"])
        for name, image_format in self._all_charts():
            response = self.processes.client.render(
                {**self.gallery[name], "format": image_format, "priority": next(priorities)}
            )
            if response.status != 202:
                raise RuntimeError(f"{name} as {image_format}: {response.status} {response.content.decode()}")
            self.charts[name, image_format] = response.headers["location"]
        self.log(f"Requested {len(self.charts)} charts: {len(self.gallery)} in each of {' and '.join(FORMATS)}")

    def request_gallery_again(self) -> None:
        """Request every chart a second time, then resume the queue."""
        for name, image_format in self._all_charts():
            self.processes.client.render({**self.gallery[name], "format": image_format})
        self.log("Requested all of them a second time")
        with_retries(tasks.app.queues["charts"].resume)

    def download_finished(self) -> None:
        """Download the charts that have finished since the last call, and print a line for each."""
        for (name, image_format), url in self.charts.items():
            if (name, image_format) not in self.images and (response := self.processes.client.get(url)).status != 202:
                self.images[name, image_format] = response
                error = (
                    image_error(image_format, response.content) if response.status == 200 else response.content.decode()
                )
                self.log(f"  {name:15} {image_format}  {response.status}  {len(response.content):7,} bytes  {error}")

    def kill_worker(self, worker: str = "charts-2") -> None:
        """Kill a worker while it is drawing."""

        def freeze_if_busy() -> bool:
            if tasks.app.jobs.counts()[State.SUCCEEDED] < 4 or not self._count_running(worker):
                return False
            # Freeze the worker, so that it still holds its jobs when it is killed.
            self.processes.send_signal(worker, signal.SIGSTOP)
            if self._count_running(worker):
                return True
            self.processes.send_signal(worker, signal.SIGCONT)
            return False

        self.wait(freeze_if_busy)
        self.log(f"Killing {worker} (kill -9) while it is drawing {self._count_running(worker)} charts")
        self.processes.send_signal(worker, signal.SIGKILL)
        self.download_finished()

    def wait_until_idle(self) -> None:
        """Download the remaining charts, and wait until all jobs have finished."""

        def all_downloaded() -> bool:
            self.download_finished()
            return len(self.images) == len(self.charts)

        self.wait(all_downloaded)
        self.wait(lambda: all(job.state.ended for job in tasks.app.jobs.walk(task=tasks.render.name)))

    def send_invalid_requests(self) -> None:
        """Check that each invalid request is rejected with the location of its error."""
        responses = {
            description: self.processes.client.render(order) for description, order in INVALID_REQUESTS.items()
        }
        for description, response in responses.items():
            self.log(f"  {description:16}  {response.status}  {response.json['detail']}")
        self.check(
            f"All {len(responses)} invalid requests were rejected with the location of the error",
            all(response.status == 422 and response.json["errors"][0]["at"] for response in responses.values()),
        )

    # ── checks ────────────────────────────────────────────────────────────────────────────────────────────────────────
    def check_results(self, killed: bool) -> None:
        """Run the final checks and print a summary."""
        complete = [
            key
            for key, response in self.images.items()
            if response.status == 200 and not image_error(key[1], response.content)
        ]
        self.check(f"All {len(self.charts)} charts exist and are complete", len(complete) == len(self.charts))
        jobs = with_retries(lambda: list(tasks.app.jobs.walk(task=tasks.render.name)))
        outcomes = with_retries(
            lambda: Counter(attempt.outcome for job in jobs for attempt in tasks.app.job(job.id).attempts)
        )
        keys = {self._key(name, image_format) for name, image_format in self._all_charts()}
        once = (
            with_retries(lambda: self._each_stored_once(jobs))
            and {path.stem for path in tasks.storage.charts()} == keys
        )
        self.check(f"Each chart was stored once, although there were {2 * len(self.charts)} requests", once)
        if killed:
            self.check("The other worker took over the jobs of the killed worker", outcomes["lost"] > 0)
        revalidated = [
            self.processes.client.get(self.charts[key], if_none_match=self.images[key].headers["etag"])
            for key in complete
        ]
        self.check(
            "A request with a chart's ETag gets 304 Not Modified",
            all(response.status == 304 for response in revalidated),
        )
        statuses = {path: self.processes.client.get(path).status for path in MONITORING_PATHS}
        self.check(f"{', '.join(statuses)} respond with 200", set(statuses.values()) == {200})
        self.log(f"Summary: {len(jobs)} jobs for {len(keys)} charts. Run outcomes: {dict(outcomes)}")

    def _each_stored_once(self, jobs: list[JobInfo]) -> bool:
        """Return whether exactly one job reports having stored each chart.

        A chart may also have no such job, if a worker was killed after storing it but before recording the job's
        success.
        """
        times_stored = Counter[str]()
        lost = set[str]()
        for job in jobs:
            key = job.args["key"]
            handle = tasks.app.job(job.id, tasks.render)
            times_stored[key] += handle.result(0).new
            lost |= {key for attempt in handle.attempts if attempt.outcome == "lost"}
        return all(number == 1 or (number == 0 and key in lost) for key, number in times_stored.items())

    def save_gallery(self) -> Path:
        """Save the gallery as an HTML page with its images, and return the path of the page."""
        target = self.folder / "gallery"
        target.mkdir()
        for (name, image_format), response in self.images.items():
            (target / f"{name}.{image_format}").write_bytes(response.content)
        (target / "index.html").write_text(page({name: f"{name}.svg" for name in self.gallery}))
        return target / "index.html"

    def _count_running(self, worker: str) -> int:
        """Count the jobs that a worker is running."""
        return sum(lease.worker == worker for lease in with_retries(tasks.app.leases.list))

    def _all_charts(self) -> list[tuple[str, str]]:
        return [(name, image_format) for name in self.gallery for image_format in FORMATS]

    def _key(self, name: str, image_format: str) -> str:
        body = msgspec.json.encode({**self.gallery[name], "format": image_format})
        return build_order(read_request(body)).key
