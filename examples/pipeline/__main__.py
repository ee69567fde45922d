"""Run the document pipeline through uploads, a crash, a review, a cancel, a rollback and a kill, and verify each outcome."""

import json
import os
import subprocess
import sys
import time
from argparse import ArgumentParser
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from examples.pipeline.tasks import app, embed, ingest
from relet import Job

RELET = [sys.executable, "-m", "relet"]
TIMEOUT = 120
REINDEXED = range(100, 110)

Promises = Iterator[tuple[str, bool]]


@contextmanager
def worker(queue: str, release: int = 1) -> Generator[subprocess.Popen[bytes]]:
    command = [*RELET, "worker", "-A", "examples.pipeline.tasks:app", "-q", queue, "-c", "1" if queue == "gpu" else "4"]
    variables = os.environ | {"PIPELINE_RELEASE": str(release)}
    with subprocess.Popen(command, env=variables, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            yield process
        finally:
            process.terminate()


def effects(effect: str, document: int | None = None) -> list[dict[str, Any]]:
    lines = Path(os.environ["PIPELINE_FOLDER"], "effects").read_text().splitlines(keepends=True)
    recorded = (json.loads(line) for line in lines if line.endswith("\n"))
    return [each for each in recorded if each["effect"] == effect and document in (None, each["document"])]


def revisions(effect: str, document: int) -> list[int]:
    return [each["revision"] for each in effects(effect, document)]


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        if time.monotonic() > deadline:
            sys.exit(f"Timed out waiting until {what}.")
        time.sleep(0.05)


def pages(count: int) -> str:
    return "\f".join(["some words"] * count)


def wait_for_the_gpu(*jobs: Job[str]) -> None:
    wait_until("the pages are queued", lambda: all(embed.name in job.tree().tasks for job in jobs))


def upload_during_a_reindex() -> Promises:
    reindex = [ingest.options(priority="low").enqueue(document, 1, pages(5)) for document in REINDEXED]
    upload = ingest.options(priority="high").enqueue(1, 1, pages(3))
    wait_for_the_gpu(upload, *reindex)
    with worker("gpu"):
        results = {job.result(TIMEOUT) for job in (upload, *reindex)}
    first = [each["document"] for each in effects("embedded")[:3]]
    yield "An upload's pages overtook the 50 of a re-index", first == [1, 1, 1] and results == {"published"}


def cancel() -> Promises:
    job = ingest.enqueue(2, 1, pages(20))
    wait_for_the_gpu(job)
    job.cancel("the customer has deleted it")
    wait_until("the document is discarded", lambda: effects("discarded", 2))
    yield "A cancel ended its flow's 20 queued pages", job.tree().tasks[embed.name].cancelled == 20


def crash_the_parser() -> Promises:
    result = ingest.enqueue(3, 1, "\N{REPLACEMENT CHARACTER}").result(TIMEOUT)
    yield "A parser's crash left no open dead letter", result == "unreadable" and app.dead.count() == 0


def upload_again_during_a_review() -> Promises:
    old = ingest.enqueue(4, 1, pages(2), needs_review=True)
    wait_until("the first revision awaits its review", lambda: app.flows.list(waiting_for="reviewed:4:1"))
    new = ingest.enqueue(4, 2, pages(2), needs_review=True)
    app.emit("reviewed:4:1")
    app.emit("reviewed:4:2")
    new.result(TIMEOUT)
    outcome = old.state, revisions("discarded", 4), revisions("published", 4)
    yield "A new upload superseded the revision under review", outcome == ("cancelled", [1], [2])


def fail_and_retry() -> Promises:
    fault = Path(os.environ["PIPELINE_FOLDER"], "model-is-broken")
    fault.touch()
    job = ingest.enqueue(5, 1, pages(2))
    wait_until("the document is marked as failed", lambda: effects("failed", 5))
    fault.unlink()
    job.retry()
    outcome = job.result(TIMEOUT), revisions("failed", 5)
    yield "A failed document was marked once, and published by a retry", outcome == ("published", [1])


def deploy_and_roll_back() -> Promises:
    with worker("default", release=2):
        new = ingest.enqueue(6, 1, pages(3))
        wait_for_the_gpu(new)
    with worker("default"), worker("gpu"):
        result = ingest.enqueue(7, 1, pages(3)).result(TIMEOUT)
        has_waited = new.tree().tasks[embed.name].ready == 3
    yield "After a rollback, the old code left the new release's pages alone", result == "published" and has_waited
    with worker("default", release=2), worker("gpu", release=2):
        new.result(TIMEOUT)
    yield "The next deploy finished them", [each["model"] for each in effects("embedded", 6)] == ["large"] * 3


def kill_the_gpu_worker() -> Promises:
    job = ingest.enqueue(8, 1, pages(30))
    with worker("gpu") as doomed:
        wait_until("some pages are embedded", lambda: len(effects("embedded", 8)) >= 5)
        doomed.kill()
    with worker("gpu"):
        job.result(TIMEOUT)
    embedded = [each["page"] for each in effects("embedded", 8)]
    yield "A kill lost no page, and repeated at most one", set(embedded) == set(range(30)) and len(embedded) <= 31


def run() -> Promises:
    with worker("default"):
        yield from upload_during_a_reindex()
        yield from cancel()
        yield from crash_the_parser()
        with worker("gpu"):
            yield from upload_again_during_a_review()
            yield from fail_and_retry()
        yield from kill_the_gpu_worker()
    yield from deploy_and_roll_back()
    published = [each["document"] for each in effects("published")]
    yield "Each document was published once", sorted(published) == [1, 4, 5, 6, 7, 8, *REINDEXED]
    yield "No cancelled page ran, and no dead letter is open", not effects("embedded", 2) and app.dead.count() == 0


def main() -> int:
    parser = ArgumentParser(description=__doc__)
    parser.add_argument("--url", help="an empty store (a temporary SQLite file)")
    failures = 0
    with TemporaryDirectory() as folder:
        os.environ["RELET_URL"] = parser.parse_args().url or f"sqlite:///{folder}/jobs.db"
        os.environ["PIPELINE_FOLDER"] = folder
        Path(folder, "effects").touch()
        subprocess.run([*RELET, "migrate", "--quiet"], check=True, stdout=subprocess.DEVNULL)
        try:
            for promise, is_kept in run():
                print(f"{'ok    ' if is_kept else 'FAILED'} {promise}", flush=True)
                failures += not is_kept
        finally:
            app.close()
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
