"""Recognize the program's real store during a test, and in the subprocesses of a test.

A test that has not chosen a store must not write to that one, because real workers would run its jobs.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Generator
from contextlib import contextmanager, suppress
from pathlib import Path

import msgspec

from relet.errors import SettingsError, UsageError
from relet.introspection.django import is_django_in_tests
from relet.introspection.test_runners import is_unittest_running
from relet.settings import Settings

PLUGIN = "relet.contrib.pytest_plugin"
_TESTS_BEGAN = "_RELET_TESTS_BEGAN"
"""The environment variable in which a test runner passes its first RELET_URL and working directory to its subprocesses."""
_INHERITED_START = os.environ.get(_TESTS_BEGAN) if PLUGIN not in sys.modules else None


def is_test_running() -> bool:
    """Return whether a test is running in this process. This is cheap if no test library is loaded."""
    # PYTEST_CURRENT_TEST alone does not prove that this is a test, because subprocesses inherit it.
    plugin = sys.modules.get(PLUGIN)
    if plugin is not None and (plugin.SESSIONS or "PYTEST_CURRENT_TEST" in os.environ):
        return True
    return is_django_in_tests() or is_unittest_running()


def is_program_store(url: str, source: str, folder: Path | None) -> bool:
    """Return whether `url` is the program's real database, which tests must not write to.

    `source` says where the URL setting came from, and `folder` is the working directory at the time it was read.

    Returns False if the tests have selected another database since pytest started. They can do so by setting RELET_URL,
    or by changing directory so that a relative path points to another file.
    """
    if url.partition(":///")[2].startswith(":memory:"):
        # An in-memory database has no real jobs, so tests may use it as it is.
        # Django tests still get a separate database, so that a test's jobs are removed when its transaction rolls back.
        return is_django_in_tests()
    plugin = sys.modules.get(PLUGIN)
    if plugin is None or plugin.url_and_cwd() == plugin.AT_START:
        return True
    return _is_store_from_before_tests(url, source, folder, plugin.AT_START)


def _is_store_from_before_tests(url: str, source: str, folder: Path | None, at_start: tuple[str | None, str]) -> bool:
    """Return whether the store is still the one that RELET_URL and the working directory chose before the tests."""
    url_at_start = at_start[0]
    folder_at_start = Path(at_start[1])
    if source.startswith("flag") or (
        source == "RELET_URL" and url != url_at_start and not _is_in_env_file(url, folder_at_start)
    ):
        return False
    if source.endswith(".toml") and not folder_at_start.is_relative_to(Path(source).parent):
        return False
    return not _is_relative(url) or folder == folder_at_start


def _is_relative(url: str) -> bool:
    scheme, _, path = url.partition(":///")
    return scheme.startswith(("sqlite", "cluster")) and not Path(path).is_absolute()


@contextmanager
def guarding_subprocesses() -> Generator[None]:
    """Let the subprocesses of this block recognize the program's store. Relet's plugin for pytest does so for all tests."""
    if _TESTS_BEGAN in os.environ:
        yield
        return
    with suppress(OSError):  # The working directory may have been removed.
        os.environ[_TESTS_BEGAN] = msgspec.json.encode((os.environ.get("RELET_URL"), str(Path.cwd()))).decode()
    try:
        yield
    finally:
        os.environ.pop(_TESTS_BEGAN, None)


def refuse_inherited_store(settings: Settings, folder: Path | None) -> None:
    """Raise SettingsError if a test has started this process, and has left it with the program's real store."""
    if _INHERITED_START is None or is_test_running() or ":memory:" in settings.url:
        return
    at_start = msgspec.json.decode(_INHERITED_START, type=tuple[str | None, str])
    source = settings.source("url")
    # An absolute URL from the code is not inherited, and the test may have passed it.
    may_be_inherited = source in ("RELET_URL", "default") or source.endswith(".toml") or _is_relative(settings.url)
    if may_be_inherited and _is_store_from_before_tests(settings.url, source, folder, at_start):
        raise SettingsError(
            f"A test has started this process, and {settings.shown_url} is the program's real store, so it was not "
            "opened. Let the test set RELET_URL to a store of its own, as in sqlite:///{tmp_path}/jobs.db."
        )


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
