"""Start a chord, kill its worker in the middle, and verify that a second worker completes it."""

import os
import subprocess
import sys
from argparse import ArgumentParser
from collections.abc import Generator
from contextlib import contextmanager
from importlib import import_module
from tempfile import TemporaryDirectory

NUMBERS = range(12)
TASKS = "examples.celery_chord.tasks"
RELET = [sys.executable, "-m", "relet"]
TIMEOUT_SECONDS = 120


@contextmanager
def worker() -> Generator[subprocess.Popen[bytes]]:
    command = [sys.executable, "-m", "celery", "--quiet", "-A", TASKS, "worker", "-c", "3", "--loglevel", "error"]
    with subprocess.Popen(command) as process:
        try:
            yield process
        finally:
            process.terminate()


def run_chord() -> bool:
    tasks = import_module(TASKS)  # Celery reads CELERY_LOADER when the application is created.
    result = import_module("celery").chord([tasks.square.s(number) for number in NUMBERS])(tasks.total.s())
    with worker() as first:
        result.parent[4].get(timeout=TIMEOUT_SECONDS)
        first.kill()
    print(f"Killed the worker after {result.parent.completed_count()} of {len(NUMBERS)} squares.")
    with worker():
        answer = result.get(timeout=TIMEOUT_SECONDS)
    with tasks.app.relet as relet:
        jobs = relet.jobs.list(limit=len(NUMBERS) + 1)
    print(f"A second worker took over {sum(job.claims > 1 for job in jobs)} interrupted jobs. The sum is {answer}.")
    callbacks = [job for job in jobs if job.task == tasks.total.name]
    return answer == sum(number * number for number in NUMBERS) and len(callbacks) == 1


def main() -> int:
    parser = ArgumentParser(description=__doc__)
    parser.add_argument("--url", help="the store (a temporary SQLite file)")
    with TemporaryDirectory() as folder:
        os.environ["CELERY_LOADER"] = "relet.contrib.celery:Loader"
        os.environ["RELET_URL"] = parser.parse_args().url or f"sqlite:///{folder}/jobs.db"
        subprocess.run([*RELET, "migrate", "--quiet"], check=True, stdout=subprocess.DEVNULL)
        is_right = run_chord()
    print("The sum is right, and the callback was sent once." if is_right else "The chord went wrong.")
    return 0 if is_right else 1


if __name__ == "__main__":
    sys.exit(main())
