"""Detect whether a process is unsafe to fork, and prepare an imported application for forking.

Importing a module can make a process unsafe to fork, for example by starting a thread. The preparation for
`fork_children` ensures that children share no connection and no random numbers.
"""

from __future__ import annotations

import fcntl
import gc
import os
import random  # noqa: TID251  only its classes are used
import signal
import socket
import stat
import sys
import tempfile
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from io import FileIO
from logging import FileHandler
from pathlib import Path
from typing import Any

from relet.introspection.heap import live_instances
from relet.runtime.clock import MS, pause
from relet.store.external_tx.django import close_connections, has_django
from relet.work.cleanup.process_state import TIMERS
from relet.work.executors.guard import children

# ── Detecting hazards ─────────────────────────────────────────────────────────────────────────────────────────────────
SEEDED_LIBRARIES = ("numpy.random", "torch")
"""Libraries whose random number generators are not reseeded after a fork.

If one is imported before forking, every job would get the same random numbers.
"""
HARMLESS_NATIVE_THREADS = ("jemalloc_bg_thd",)
"""The names of threads that a forked child does not miss. Importing pyarrow starts this one."""
THREAD_EXIT_POLLS = 50


def process_resources() -> dict[str, object]:
    """Return a snapshot of this process's threads, open files and other resources that make forking unsafe.

    To check whether an import makes forking unsafe, compare a snapshot from before it with one from after it. Each key
    is a phrase for the report, such as "starts a thread", and applies if its value has changed. This works only on
    Linux.
    """
    gc.collect()
    generators = [value for value in live_instances(random.Random) if not isinstance(value, random.SystemRandom)]
    return {
        "starts a thread": _numbers_in("/proc/self/task"),
        "starts a process": children(os.getpid()),
        "opens a file or a connection": _unshareable_descriptors(),
        "creates shared memory or a process lock": Path("/proc/self/maps").read_bytes().count(b" rw-s "),
        "uses temporary files": tempfile.tempdir,
        "creates or uses a random number generator": (
            [generator.getstate() for generator in sorted(generators, key=id)],
            sys.modules.keys() & SEEDED_LIBRARIES,
        ),
        "sets a timer or handles SIGTERM": (*map(signal.getitimer, TIMERS), signal.getsignal(signal.SIGTERM)),
        "changes the working directory": Path.cwd(),
    }


def unshareable_resources() -> dict[str, object]:
    """Return a snapshot like `process_resources`, with only the resources that rule out `fork_children`.

    That setting asks for forks, so it accepts what nearly every large application has, such as random number generators
    and the threads of numpy and OpenTelemetry, which restart them after a fork.
    """
    threads = [thread.name for thread in threading.enumerate() if not thread.name.startswith("Otel")]
    gc.collect()
    folders: list[tempfile.TemporaryDirectory[str]] = live_instances(tempfile.TemporaryDirectory)
    return {
        **{f"starts the thread {name!r}": True for name in threads},
        "starts threads in native code, as the first use of a model does": _native_threads_after_fork(),
        **{f"leaves {name} open": True for fd in _unshareable_descriptors() if (name := _stateful_file(fd))},
        # The first child to exit would delete the directory.
        "creates a temporary directory": any(Path(folder.name).exists() for folder in folders),
        "changes the working directory": Path.cwd(),
    }


def _native_threads_after_fork() -> set[int]:
    """Return the ids of the threads of native libraries that are not prepared for a fork.

    OpenBLAS ends its threads before each fork. OpenMP does not, and a child would wait for them for ever.
    """
    if not _native_threads():
        return set()
    if (pid := os.fork()) == 0:
        os._exit(0)
    with suppress(ChildProcessError):  # The application may reap children by itself.
        os.waitpid(pid, 0)
    for _ in range(THREAD_EXIT_POLLS):  # The kernel lists a thread for a moment after it was joined.
        if not _native_threads():
            break
        pause(10 * MS)
    return _native_threads()


def _native_threads() -> set[int]:
    threads: set[int] = set()
    for number in _numbers_in("/proc/self/task") - {thread.native_id for thread in threading.enumerate()}:
        with suppress(OSError):
            if (
                Path(f"/proc/self/task/{number}/comm").read_text(errors="replace").strip()
                not in HARMLESS_NATIVE_THREADS
            ):
                threads.add(number)
    return threads - {os.getpid()}  # Under gevent, `threading` does not know the id of the main thread.


def _stateful_file(fd: int) -> str | None:
    """Describe an open file, or return None if processes can share it, like `/dev/urandom` or a StatsD socket."""
    mode = os.fstat(fd).st_mode
    if stat.S_ISSOCK(mode):
        is_datagram = any(
            sock.fileno() == fd and sock.type == socket.SOCK_DGRAM for sock in live_instances(socket.socket)
        )
        return None if is_datagram else f"a connection (descriptor {fd})"
    return None if stat.S_ISCHR(mode) else str(Path(f"/proc/self/fd/{fd}").readlink())


def _unshareable_descriptors() -> set[int]:
    """Return the descriptors that forks cannot share. Only append-only files without buffered data are safe."""
    logs = {handler.stream.fileno() for handler in live_instances(FileHandler) if handler.stream}
    buffered = {file.fileno() for file in live_instances(FileIO) if not file.closed} - logs
    append_only = os.O_WRONLY | os.O_APPEND
    return {
        fd
        for fd in _numbers_in("/proc/self/fd")
        if fd in buffered or fcntl.fcntl(fd, fcntl.F_GETFL) & append_only != append_only
    }


def _numbers_in(directory: str) -> set[int]:
    """Return the numbered entries of a directory in `/proc`, without the descriptor that was opened to list it."""
    return {int(entry.name) for entry in list(Path(directory).iterdir()) if os.path.lexists(entry)}


# ── Preparing to fork ─────────────────────────────────────────────────────────────────────────────────────────────────
Seeder = Callable[[], object]

POOLS = (
    ("relet.app.app", "App", "close"),
    ("sqlalchemy.pool", "QueuePool", "dispose"),
    ("redis", "ConnectionPool", "disconnect"),
    ("urllib3", "PoolManager", "clear"),
)
"""The module, class and closing method of each kind of object that reconnects when it is used again."""


def close_pooled_connections() -> None:
    """Close the connections that the import has opened, where each child can open its own on demand."""
    close_connections()
    if has_django():
        for connection in sys.modules["django.db"].connections.all():
            if hasattr(connection, "close_pool"):
                connection.close_pool()
    for module, name, method in POOLS:
        for pool in _instances(module, name):
            getattr(pool, method)()


def random_seeders() -> list[Seeder]:
    """Return functions that give this process's random number generators new seeds. Each child calls them."""
    return [
        *(generator.seed for generator in _instances("random", "Random")),
        *(partial(_seed_numpy, generator) for generator in _instances("numpy.random", "BitGenerator")),
        *(sys.modules[name].seed for name in SEEDED_LIBRARIES if name in sys.modules),
    ]


def _seed_numpy(generator: Any) -> None:
    generator.state = generator.__class__().state


def _instances(module: str, name: str) -> list[Any]:
    """Return the instances of a class, without importing its module."""
    kind: type[Any] | None = getattr(sys.modules.get(module), name, None)
    return [] if kind is None else live_instances(kind)
