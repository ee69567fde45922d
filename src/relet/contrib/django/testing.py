"""The test harness of the project's App.

It is created when a test first uses the app, and closed when that test ends.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Mapping
from typing import Any

from django.db.models.signals import post_migrate

from relet.app import App
from relet.app.handles import Job
from relet.app.tasks.task import AnyTask
from relet.formats.duration import Duration
from relet.introspection.test_runners import add_unittest_cleanup
from relet.runtime.clock import ManualClock
from relet.testing.harness import CrashPoint, Harness, Result
from relet.testing.task_errors import ErrorMode


class ProjectHarness(Harness):
    """A test harness that accepts Django tasks as well as Relet tasks.

    Its clock starts at the current time, so that it agrees with `timezone.now()`.
    """

    def __init__(self, app: App, task_of: Callable[[Any], AnyTask]) -> None:
        super().__init__(app, clock=ManualClock(app._real_clock.now()))
        self._task_of = task_of

    def catch_up(self) -> None:
        """Advance the test's manual clock to the real time if it is behind.

        This is needed because the code under test computes a task's `run_after` from the real time.
        """
        self.clock.jump(max(0, self.app._real_clock.now() - self.clock.now()))

    def set_error_mode(self, errors: ErrorMode) -> None:
        """Choose what happens to the exceptions of tasks for the rest of the test."""
        self._errors.set_mode(errors)

    def enqueued(self, task: Any, /, **partial: Any) -> list[Job[Any]]:
        return super().enqueued(self._task_of(task), **partial)

    def assert_enqueued(self, task: Any, /, **partial: Any) -> Job[Any]:
        return super().assert_enqueued(self._task_of(task), **partial)

    def refute_enqueued(self, task: Any, /, **partial: Any) -> None:
        super().refute_enqueued(self._task_of(task), **partial)

    def result(self, task: Any, /, **partial: Any) -> Result[Any]:
        return super().result(self._task_of(task), **partial)

    def run_at_most(self, most: Mapping[Any, int]) -> int:
        return super().run_at_most({self._task_of(task): count for task, count in most.items()})

    def crash(self, task: Any, at: CrashPoint | str = "mid") -> Job[Any]:
        return super().crash(self._task_of(task), at)

    def zombie(self, task: Any, for_: Duration = "3m") -> Job[Any]:
        return super().zombie(self._task_of(task), for_)


def at_end_of_test(end: Callable[[], None]) -> None:
    """Register `end` to be called when the running test finishes.

    If this is called from `setUpTestData`, `end` is called when the test class finishes.
    """
    if add_unittest_cleanup(end):
        return
    if "PYTEST_CURRENT_TEST" in os.environ and (plugin := sys.modules.get("relet.contrib.pytest_plugin")):
        plugin.AFTER_TEST.callback(end)

    def migrated(**_: object) -> None:
        post_migrate.disconnect(dispatch_uid=__name__)
        end()

    # No test is running, so a data migration is probably using Relet. Clean up when the migrations have finished.
    post_migrate.connect(migrated, weak=False, dispatch_uid=__name__)
