"""Serve 300 customers through a deploy and a kill, and verify plans, chunks, a pause and an erasure."""

import json
import os
import subprocess
import sys
import time
from argparse import ArgumentParser
from collections import defaultdict
from collections.abc import Callable, Generator
from contextlib import contextmanager
from itertools import pairwise
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from examples.crm.tasks import CONTACTS_PER_PAGE, app, connect

LARGE = 1
"""The customer with a large import, and a larger plan."""
PAUSED = 2
ERASED = 3
PAGES = {customer: 120 if customer == LARGE else 2 for customer in range(1, 301)}
RELET = [sys.executable, "-m", "relet"]
TIMEOUT_SECONDS = 180

Request = dict[str, Any]


@contextmanager
def worker() -> Generator[subprocess.Popen[bytes]]:
    command = [*RELET, "worker", "-A", "examples.crm.tasks:app"]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            yield process
        finally:
            process.terminate()


def requests(kind: str) -> dict[int, list[Request]]:
    """Return the CRM's requests of one kind by customer, in the order of their start."""
    lines = Path(os.environ["CRM_REQUESTS"]).read_text().splitlines(keepends=True)
    by_customer: dict[int, list[Request]] = defaultdict(list)
    for request in sorted((json.loads(line) for line in lines if line.endswith("\n")), key=lambda one: one["began"]):
        if request["kind"] == kind:
            by_customer[request["customer"]].append(request)
    return by_customer


def served() -> set[int]:
    """Return the customers whose contacts have all been written back."""
    written = {customer: {n for call in calls for n in call["ids"]} for customer, calls in requests("write").items()}
    return {customer for customer, ids in written.items() if len(ids) == PAGES[customer] * CONTACTS_PER_PAGE}


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            sys.exit(f"Timed out waiting until {what}.")
        time.sleep(0.1)
    print(f"{what[0].upper()}{what[1:]}.", flush=True)


def serve() -> dict[str, bool]:
    """Run the imports, and return whether each promise was kept."""
    app.limits["crm"].set(key=LARGE, rate="20/s")
    app.customers.pause(PAUSED, reason="token revoked")
    app.enqueue_many(connect.call(customer, pages) for customer, pages in PAGES.items())
    with worker() as old, worker() as doomed:
        wait_until("50 imports have begun, so one worker is replaced", lambda: len(requests("read")) >= 50)
        old.terminate()
        with worker():
            wait_until("150 imports have begun, so the other is killed", lambda: len(requests("read")) >= 150)
            doomed.kill()
            wait_until("all customers but the paused one are served", lambda: served() >= PAGES.keys() - {PAUSED})
            was_held = PAUSED not in requests("read")
            app.customers.resume(PAUSED)
            wait_until("the resumed customer is served", lambda: PAUSED in served())
            wait_until("one customer is erased", lambda: app.customers.erase(ERASED).done)
    writes = requests("write")
    calls = sum(map(len, writes.values()))
    print(f"{sum(PAGES.values()) * CONTACTS_PER_PAGE:,} contacts were written back in {calls} calls.")
    return {
        "The pause held all jobs of its customer": was_held,
        "The large customer's plan outlasted the deploy": app.limits["crm"].status().plans == 1,
        "No customer had two writes at once": all(
            first["ended"] <= second["began"] for made in writes.values() for first, second in pairwise(made)
        ),
        "Writes were gathered into chunks": calls < sum(PAGES.values()),
        "The erasure removed only its customer's jobs": not app.jobs.list(customer=ERASED)
        and bool(app.jobs.list(customer=30)),
        "No job became a dead letter": app.dead.count() == 0,
    }


def main() -> int:
    parser = ArgumentParser(description=__doc__)
    parser.add_argument("--url", help="an empty store (a temporary SQLite file)")
    with TemporaryDirectory() as folder:
        os.environ["RELET_URL"] = parser.parse_args().url or f"sqlite:///{folder}/jobs.db"
        os.environ["CRM_REQUESTS"] = f"{folder}/requests"
        Path(os.environ["CRM_REQUESTS"]).touch()
        subprocess.run([*RELET, "migrate", "--quiet"], check=True, stdout=subprocess.DEVNULL)
        try:
            promises = serve()
        finally:
            app.close()
    for promise, is_kept in promises.items():
        print(f"{'ok    ' if is_kept else 'FAILED'} {promise}")
    return 0 if all(promises.values()) else 1


if __name__ == "__main__":
    sys.exit(main())
