"""The main loop of a fork server: a process that imports tasks once, and then forks child processes.

The server runs no job and starts no thread. To request a child, the worker sends it two sockets. The server forks a small
supervising process (`guard.py`), which in turn forks the child. From there on, everything works as it does in a newly
started interpreter.
"""

from __future__ import annotations

import gc
import os
import signal
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from socket import recv_fds, socket
from typing import NoReturn

import msgspec

from relet.formats.textsafe import describe
from relet.introspection.heap import live_files
from relet.introspection.stdlib import forget_exit_handlers, run_exit_handlers
from relet.logs.output import print_at_once
from relet.runtime.platform.processes import dump_stacks_at_crash
from relet.work.executors import guard
from relet.work.executors.child_main import ChildJobServer
from relet.work.executors.child_protocol import Preload, Preloaded
from relet.work.executors.fork_hazards import (
    Seeder,
    close_pooled_connections,
    process_resources,
    random_seeders,
    unshareable_resources,
)
from relet.work.executors.log_relay import RelayHandler
from relet.work.system.fork_safety import flush_output
from relet.work.system.framing import frame
from relet.work.system.task_lookup import MainModule, find_task


def serve_forks(fd: int, main_module: str, main_file: str) -> None:
    """Run a fork server: import the tasks' modules once, and then fork a child process whenever the worker asks.

    Returns when the worker closes the socket `fd`. If the import has made forking unsafe, this tells the worker why and
    returns at once.
    """
    print_at_once()
    dump_stacks_at_crash()
    main = MainModule(main_module, main_file)
    preload = msgspec.json.decode(guard.read_frame(fd), type=Preload)
    # Set up logging as in any child process. Import-time logs are dropped, since the worker already logged them.
    relay = RelayHandler()
    relay.attach(preload.log_level)
    report = _import_tasks(main, preload) if preload.tasks else Preloaded()
    seeders = random_seeders() if preload.is_application else []
    flush_output()
    with _blocking_socket(fd) as worker_socket:
        worker_socket.sendall(frame(report))
        if not report.hazard:
            _fork_on_request(worker_socket, partial(_run_child, main, relay, seeders))


def _blocking_socket(fd: int) -> socket:
    """Wrap a socket to the worker, ignoring a timeout that the application has set with `socket.setdefaulttimeout`."""
    worker_socket = socket(fileno=fd)
    worker_socket.setblocking(True)
    return worker_socket


def _import_tasks(main: MainModule, preload: Preload) -> Preloaded:
    """Import the tasks' modules, and report whether this process may be forked now."""
    snapshot = unshareable_resources if preload.is_application else process_resources
    try:
        before = snapshot()
        tasks = [find_task(main, preload.source, *address).task for address in preload.tasks]
        for task in tasks:
            task._switch_store(preload.url)
        if preload.is_application:
            close_pooled_connections()
            if any(task._spec.is_adapted for task in tasks):
                # The other library's worker forks with whatever the import leaves, so the application is written for
                # that. Its children skip the import's exit handlers, which could delete a directory that they share.
                os.register_at_fork(after_in_child=forget_exit_handlers)
                return Preloaded()
        after = snapshot()
    except BaseException as error:  # noqa: BLE001  an import of the user's module may raise anything
        return Preloaded(f"fails with {describe(error)}", failed=True)
    return Preloaded(next((hazard for hazard in after if before.get(hazard) != after[hazard]), ""))


def _fork_on_request(worker_socket: socket, run_child: Callable[[int], None]) -> None:
    # Ignore signals sent to the whole service, because the fork server's exit would kill all its children.
    handlers = {
        number: signal.signal(number, signal.SIG_IGN) for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)
    }
    handlers[signal.SIGCHLD] = signal.signal(signal.SIGCHLD, lambda _number, _frame: guard.reap())
    gc.freeze()  # Without freezing, garbage collection in a child would touch every object and defeat copy-on-write.
    while fds := recv_fds(worker_socket, 1, 2)[1]:
        child_fd, guard_fd = fds
        if _try_fork() == 0:
            try:
                worker_socket.close()
                os.setsid()
                for number, handler in handlers.items():
                    signal.signal(number, handler)
                guard.main(child_fd, guard_fd, run_child)
            finally:
                os._exit(1)
        os.close(child_fd)
        os.close(guard_fd)


def _try_fork() -> int | None:
    """Call `os.fork()`, and return None if it fails.

    After a failure, the sockets that were meant for the new process are closed. The worker notices that and postpones
    the job.
    """
    try:
        return os.fork()
    except OSError:
        return None


def _run_child(main: MainModule, relay: RelayHandler, seeders: list[Seeder], fd: int) -> NoReturn:
    for seed in seeders:
        seed()
    with _blocking_socket(fd) as worker_socket:
        ChildJobServer(worker_socket, main, relay).serve()
    _exit_without_teardown()


def _exit_without_teardown() -> NoReturn:
    """Wait for threads, call `atexit` handlers, flush open files, and exit.

    A normal exit would also free every object of every module, which takes longer than all the rest of a short job.
    """
    run_exit_handlers()
    gc.collect()
    for file in live_files():  # This omits the files inherited from the fork server, which called `gc.freeze()`.
        with suppress(Exception):
            file.flush()
    flush_output()
    os._exit(0)
