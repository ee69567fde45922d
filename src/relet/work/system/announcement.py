"""Let a worker that runs inside any other command tell the supervisor that it is a worker.

Examples are Celery's own worker, and `relet worker` behind a shell. The supervisor then leaves the worker's child
processes to it, and waits for its grace. The message goes through a file, because launchers close inherited sockets.

In the same way, every supervised worker names its SQLite file, which a new release must lead to as well.
"""

from __future__ import annotations

import json
import os
import signal
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

VARIABLE = "RELET_WORKERS_FILE"
"""The environment variable that names the file in which the workers of one supervised command list themselves."""
STORES_VARIABLE = "RELET_STORES_FILE"
"""The environment variable that names the file in which all supervised workers list their SQLite files."""
END_OF_GRACE = "SIGURG"
"""The signal that ends the grace of an announced worker early. Celery does not use it, and it is ignored by default."""


def is_inside_command() -> bool:
    """Return whether this process is part of a supervised command that is not one of Relet's own."""
    return bool(os.environ.get(VARIABLE))


def announce_worker(grace_us: int) -> None:
    """Tell the supervisor, if there is one, that this process needs up to `grace_us` to finish its jobs."""
    if path := os.environ.get(VARIABLE):
        _add_this_process(Path(path), grace_us)


def announce_forks() -> None:
    """Tell the supervisor, if there is one, that a task of this process forks, so that its stop signal spares the forks.

    An embedded worker cannot call `announce_worker` instead. The other children of its host expect that signal.
    """
    if path := os.environ.get(VARIABLE):
        _add_this_process(forks_file(Path(path)), 0)


def forks_file(workers_file: Path) -> Path:
    """Return the file that lists the callers of `announce_forks`, in the format of `workers_file`."""
    return workers_file.with_suffix(f".forks{workers_file.suffix}")


def _add_this_process(path: Path, grace_us: int) -> None:
    with suppress(OSError), path.open("a") as file:
        file.write(f"{os.getpid()} {grace_us}\n")


def announce_store(store: Path) -> None:
    """Tell a supervisor that follows a link which SQLite file this worker uses, and where that path leads now."""
    if path := os.environ.get(STORES_VARIABLE):
        paths = store.absolute(), store.resolve()
        if paths not in announced_stores(Path(path)):
            with suppress(OSError), Path(path).open("a") as file:
                file.write(json.dumps([str(one) for one in paths]) + "\n")


def announced_stores(file: Path) -> list[tuple[Path, Path]]:
    """Return the SQLite files that workers have announced, each as they name it and with its links resolved."""
    with suppress(OSError, ValueError):
        return [(Path(named), Path(target)) for named, target in map(json.loads, file.read_text().splitlines())]
    return []


def on_end_of_grace(action: Callable[[], None]) -> None:
    """Call `action` in a signal handler when the supervisor, if there is one, wants the running jobs requeued."""
    if is_inside_command():
        with suppress(ValueError):  # Only the main thread may install a handler.
            signal.signal(signal.Signals[END_OF_GRACE], lambda _number, _frame: action())


def end_grace(pid: int) -> None:
    """Tell an announced worker to act as if its grace had run out."""
    with suppress(OSError):
        os.kill(pid, signal.Signals[END_OF_GRACE])


def announced_workers(file: Path) -> dict[int, int]:
    """Return the grace of each worker that has announced itself, by PID. Some may have exited since."""
    with suppress(OSError, ValueError):
        return {int(pid): int(grace_us) for pid, grace_us in map(str.split, file.read_text().splitlines())}
    return {}
