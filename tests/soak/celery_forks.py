"""Check that Celery's worker can fork beside Relet's threads, without a child that inherits a held lock and hangs.

python -m tests.soak.celery_forks [--forks 5000] [--engine sqlite|postgres|both]

Every task gets a new child, which logs, imports, and writes to the store. Meanwhile the worker's threads claim jobs, log,
report cancelled jobs, and pass on events and commands.
"""

import argparse
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from relet.store.schema import bring_up_to_date
from tests.contrib.celery_adapter.deployment import Deployment, deployed
from tests.support.postgres import PostgresServer

BATCH = 200
STALL_SECONDS = 120
SIGNS_OF_A_HUNG_CHILD = ("Timed out waiting for UP message", "WorkerLostError", "exited with")

TASK = """
import logging, uuid

@task(bind=True)
def use_inherited_state(self, number):
    import relet.outbound, relet.maintain.runner, wave
    logging.getLogger("shop").warning("task %s runs", number)
    record("child", uuid.uuid4())
    if number % 10 == 0 and not self.request.retries:
        raise self.retry(countdown=0)
    return number
"""


def run_batch(shop: Deployment, numbers: range) -> bool:
    """Return whether all of these tasks have succeeded in time."""
    results = [shop.celery.send_task("shop.use_inherited_state", [number]) for number in numbers]
    for _ in range(5):
        shop.tasks.add.apply_async((1, 2), countdown=3600).revoke()
        shop.celery.control.heartbeat()
    deadline = time.monotonic() + STALL_SECONDS
    while (results := [result for result in results if not result.successful()]) and time.monotonic() < deadline:
        time.sleep(0.2)
    return not results


def passes_on(engine: str, forks: int) -> bool:
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="relet-soak-")))
        url = f"sqlite:///{folder}/soak.db"
        if engine == "postgres":
            server = stack.enter_context(PostgresServer.launch())
            url = server.url(server.create_database())
        bring_up_to_date(url)
        shop = stack.enter_context(deployed(folder, url, has_loader=True))
        shop.extend(TASK)
        # A child takes a second to exit, so a large pool is needed to fork often.
        flags = ("-c", "32", "--max-tasks-per-child", "1", "-E", "--logfile", "celery.txt")
        # A short lease keeps the heartbeat busy. The children of a loaded machine may start slowly.
        with shop.worker(*flags, RELET_LEASE="15s", worker_proc_alive_timeout=60):
            batches = (range(first, min(first + BATCH, forks)) for first in range(0, forks, BATCH))
            has_finished = all(run_batch(shop, numbers) for numbers in batches)
        children = sum(event.startswith("child") for event in shop.events())
        lines = (folder / "celery.txt").read_text().splitlines()
        hung = [line for line in lines if any(sign in line for sign in SIGNS_OF_A_HUNG_CHILD)]
        print(*hung, f"{engine}: {children:,} children have run a task, and {len(hung)} were lost", sep="\n")
        return has_finished and not hung


def main() -> int:
    parser = argparse.ArgumentParser(prog="tests.soak.celery_forks", description="check that no forked child hangs")
    parser.add_argument("--forks", type=int, default=5000, help="number of tasks on each engine (5000)")
    parser.add_argument("--engine", choices=["sqlite", "postgres", "both"], default="both")
    args = parser.parse_args()
    engines = ["sqlite", "postgres"] if args.engine == "both" else [args.engine]
    failed = [engine for engine in engines if not passes_on(engine, args.forks)]
    print(f"FAILED: a child has hung on {' and '.join(failed)}." if failed else "Passed: no child has hung.")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
