"""Detect whether a test is running in this process, and whether it has chosen a store for its jobs.

A test that has not chosen a store must not write to the program's real one, because real workers would run its jobs.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from threading import main_thread
from traceback import walk_stack
from types import FrameType
from typing import Any, cast

from relet.errors import Refused, UsageError
from relet.job.state import State
from relet.store.connections.shared_connection import SharedConnection
from relet.store.port.rows import JobFilter
from relet.store.port.store import Store
from relet.store.shared import SharedStore

_TEST_MODULE_NAMES = frozenset({"conftest", "test", "tests"})
_APP_MODULES = ("relet.app.under_test", "relet.app.connect", "relet.app.enqueue", "relet.app.app")
_PATCHERS = ("_pytest.monkeypatch",)
"""The modules through which a test may set `app.settings`. The code that called them has chosen the store."""
_RUNNERS = ("unittest", "_pytest")
_UNITTEST = ("unittest.case", "unittest.suite")
"""The modules of `unittest` that call user code.

`unittest.case` calls the tests. `unittest.suite` calls the setup and teardown of test classes and modules.
"""
_UNITTEST_RUNS = frozenset((module, method) for module in _UNITTEST for method in ("run", "debug"))
_LOADER = "unittest.loader"
_TEST_CALLERS = (*_UNITTEST, "_pytest.python")
_PLUGIN = "relet.contrib.pytest_plugin"
PAGE = 500

MEMORY_STORE_WARNING = (
    "A test is using an app whose store is {url}, the program's real store. The test's jobs are kept in memory "
    "instead, so that no worker runs them. To run and inspect them in the test, write `with relet_test(app) as t:` "
    "(from relet.testing), or `t = relet_test(app)` with the pytest fixture of that name. To use another store in "
    'tests, set it in the test code: app.settings = app.settings.override({{"url": "…"}}).'
)


def is_test_running() -> bool:
    """Return whether a test is running in this process. This is cheap if no test library is loaded."""
    # PYTEST_CURRENT_TEST alone does not prove that this is a test, because subprocesses inherit it.
    plugin = sys.modules.get(_PLUGIN)
    if plugin is not None and (plugin.SESSIONS or "PYTEST_CURRENT_TEST" in os.environ):
        return True
    signals = sys.modules.get("unittest.signals")
    return _is_django_in_tests() or (bool(getattr(signals, "_results", ())) and is_unittest_on_stack())


def are_tests_over() -> bool:
    """Return whether this process will run no more tests, so that the app may switch back to the program's
    real store.
    """
    return _PLUGIN not in sys.modules and not _is_django_in_tests() and not is_unittest_on_stack()


def _is_django_in_tests() -> bool:
    """Return whether Django has set up its test environment."""
    # `mail.outbox` proves nothing, because the locmem mail backend creates it in any process.
    return hasattr(getattr(sys.modules.get("django.test.utils"), "_TestState", None), "saved_data")


def is_unittest_on_stack() -> bool:
    """Return whether `unittest` is loading or running tests in the main thread.

    This inspects the call stack, because the global state of `unittest` looks the same after a test run has ended.
    Tests in another thread, such as a server's self-check, run beside real work, whose jobs must be stored.
    """
    if "unittest.case" not in sys.modules:
        return False
    frames = sys._current_frames()  # pyright: ignore[reportPrivateUsage]  documented despite the underscore
    main = frames.get(main_thread().ident or 0)  # Under gevent, this is the id of a greenlet.
    return any(
        (frame.f_globals.get("__name__"), frame.f_code.co_name) in _UNITTEST_RUNS
        or frame.f_globals.get("__name__") == _LOADER
        for top in (frames.values() if main is None else [main])
        for frame, _ in walk_stack(top)
    )


def _stack_includes(frame: FrameType | None, modules: Sequence[str]) -> bool:
    while frame is not None:
        if frame.f_globals.get("__name__") in modules:
            return True
        frame = frame.f_back
    return False


def is_chosen_by_test(url_or_settings: object) -> bool:
    """Return whether test code passed this database URL or `Settings` object to the app.

    This searches the call stack for a test or a test helper. It returns False for a URL that is hard-coded in the
    application, even if a test called the application.
    """
    if not any(runner in sys.modules for runner in _RUNNERS):
        return False
    frame: FrameType | None = sys._getframe(1)  # pyright: ignore[reportPrivateUsage]  the only way to inspect the caller
    while frame is not None and frame.f_globals.get("__name__") in (*_APP_MODULES, *_PATCHERS):
        frame = frame.f_back
    if frame is not None and _package(frame) == "relet":
        # An app that Relet itself creates, as for a CLI command, keeps its URL and gets no in-memory test database.
        return True
    is_literal = frame is not None and url_or_settings in frame.f_code.co_consts
    while frame is not None and _package(frame) not in ("importlib", "_frozen_importlib", *_RUNNERS):
        if _is_test(frame):
            return True
        if is_literal:
            return False
        frame = frame.f_back
    return False


def _package(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__")).partition(".")[0]


def _is_test(frame: FrameType) -> bool:
    """Return whether the frame belongs to a test module, judging by the module's name.

    A function in `__main__` counts if a test library has called it.
    """
    name = str(frame.f_globals.get("__name__"))
    if name == "__main__":
        return frame.f_code.co_name != "<module>" and _stack_includes(frame, _TEST_CALLERS)
    return any(
        part in _TEST_MODULE_NAMES or part.startswith("test_") or part.endswith("_test") for part in name.split(".")
    )


def is_program_store(url: str, source: str, folder: Path | None) -> bool:
    """Return whether `url` is the program's real database, which tests must not write to.

    `source` says where the URL setting came from, and `folder` is the working directory at the time it was read.

    Returns False if the tests have selected another database since pytest started. They can do so by setting RELET_URL,
    or by changing directory so that a relative path points to another file.
    """
    scheme, _, path = url.partition(":///")
    if path.startswith(":memory:"):
        # An in-memory database has no real jobs, so tests may use it as it is.
        # Django tests still get a separate database, so that a test's jobs are removed when its transaction rolls back.
        return _is_django_in_tests()
    plugin = sys.modules.get(_PLUGIN)
    if plugin is None or plugin.url_and_cwd() == plugin.AT_START:
        return True
    url_at_start = plugin.AT_START[0]
    folder_at_start = Path(plugin.AT_START[1])
    if source.startswith("flag") or (
        source == "RELET_URL" and url != url_at_start and not _is_in_env_file(url, folder_at_start)
    ):
        return False
    if source.endswith(".toml") and not folder_at_start.is_relative_to(Path(source).parent):
        return False
    is_relative = scheme.startswith(("sqlite", "cluster")) and not Path(path).is_absolute()
    return not is_relative or folder == folder_at_start


def _is_in_env_file(url: str, start: Path) -> bool:
    """Return whether the project's `.env` file sets RELET_URL to `url`.

    A RELET_URL that is set after pytest has started normally names a test database. But if the application loaded it
    from `.env`, it names the real database, which tests must not use.
    """
    from relet.settings.envfile import read_env_file

    for file in (folder / ".env" for folder in (start, *start.parents)):
        with suppress(UsageError):
            return read_env_file(file).get("RELET_URL") == url
        # Relet could not parse the `.env` file, but the application may have loaded it with another parser.
        # Fall back to searching the raw text for the URL.
        with suppress(OSError):
            return url.encode() in file.read_bytes()
    return False


class StoreUnderTest(SharedStore):
    """An app's connection to the in-memory store that tests get by default.

    If the app is used after the tests have finished, it switches back to the program's real store.
    """

    def __init__(self, open_store: Callable[[], Store], url: Callable[[], str], end: Callable[[], SharedStore]) -> None:
        super().__init__(open_store, url)
        self._end = end
        self._is_ending = False
        self._next: SharedStore | None = None

    def _process_connection(self) -> SharedConnection:
        if self._next is None and not self._is_ending and are_tests_over():
            self._is_ending = True
            self._next = self._end()
        return super()._process_connection() if self._next is None else self._next._process_connection()

    def close(self, *, patience: float = -1) -> None:
        """Close the current connection, whether it is to the test database or to the real one.

        Unlike the other methods, this never switches to the real database once the tests are over.
        """
        (super() if self._next is None else self._next)._process_connection().lender.close(patience)
        self._close_pool()


def remove_rolled_back_jobs(store: Store, job_ids: Sequence[bytes]) -> None:
    """Delete the jobs that a Django test enqueued in a transaction that was then rolled back.

    During tests, jobs are kept in a separate database, so Django's rollback does not remove them.
    """
    for job_id in reversed(job_ids):
        store.cancel(job_id, "its transaction was rolled back", "test", 0)
    for job_id in reversed(job_ids):
        # Keep a job if the store refuses to delete it, which means that another job still depends on it.
        with suppress(Refused):
            if store.delete_job(job_id) is State.DEAD:
                store.delete_dead(job_id)


def empty_on_django_flush(store: Store) -> Callable[[], object]:
    """Empty `store` whenever Django flushes its test tables, which it does between tests that commit.

    Returns a function that turns this off.
    """
    if "django.db.models" not in sys.modules:
        return bool
    signal = cast("Any", import_module("django.db.models.signals")).post_migrate

    def empty(**_: object) -> None:
        while rows := store.insights.jobs(JobFilter(limit=PAGE)):
            remove_rolled_back_jobs(store, [row.id for row in reversed(rows)])

    signal.connect(empty, weak=False)
    return lambda: signal.disconnect(empty)
