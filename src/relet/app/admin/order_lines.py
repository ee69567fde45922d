"""`app.lines`: inspect and unblock groups of jobs that must run one at a time, in order.

This is the Python interface to `relet.operations.lines`.
"""

from __future__ import annotations

from uuid import UUID

from relet.app.admin.base import AdminNamespace
from relet.operations import lines
from relet.operations.python import OperationApp, run_operation
from relet.records.jobs import Change, JobInfo, LineInfo
from relet.store.port.page import page_size


class OrderLine:
    """A group of unfinished jobs that run one at a time, in order: `app.lines["account:7"]`.

    A line consists of the jobs to which the task option `order` has given the same key, such as "account:7". When all
    of them have finished, the line no longer exists, and its methods raise NotFound.

    A first job that fails or is stuck holds up the others. Call `retry` to run it again, `skip` to give up on it, or
    `release` to let the others pass it. Another job may have moved to the front by then, so pass the id of the job that
    you mean as `head`. The method then raises Refused if another job is first.
    """

    def __init__(self, app: OperationApp, key: str) -> None:
        self._app = app
        self.key = key

    def status(self) -> LineInfo:
        """Return the first job of this line, and how many jobs wait behind it."""
        return run_operation(self._app, lines.show, key=self.key, limit=1).line

    def waiting(self, *, limit: int = 50) -> list[JobInfo]:
        """Return the jobs that wait behind the first job of this line, in the order in which they will run."""
        return run_operation(self._app, lines.show, key=self.key, limit=page_size(limit)).jobs

    def retry(self, *, head: UUID | str | None = None, dependents: bool = False, by: str = "") -> Change:
        """Retry the first job of this line now. The jobs behind it keep waiting until it has finished.

        Raises Refused unless that job has failed permanently, or is scheduled for a later time. `dependents` works as
        in `app.dead.retry`.
        """
        return run_operation(self._app, lines.retry, by, key=self.key, head=head, dependents=dependents)

    def skip(self, reason: str = "", *, head: UUID | str | None = None, by: str = "") -> Change:
        """Give up on the first job of this line, so that the job behind it can run.

        If the first job has failed permanently, it is marked as resolved and does not run again. An unfinished first
        job is cancelled instead, and must stop before the next job starts.
        """
        return run_operation(self._app, lines.skip, by, key=self.key, head=head, reason=reason)

    def release(self, *, head: UUID | str | None = None, by: str = "") -> Change:
        """Let the other jobs in this line overtake the first job, instead of waiting for it to finish.

        Unlike `skip`, this does not cancel or change the first job. That job may therefore still run, at the same time
        as the others or after them.
        """
        return run_operation(self._app, lines.release, by, key=self.key, head=head)

    def __repr__(self) -> str:
        return f"<Line {self.key}>"


class OrderLines(AdminNamespace):
    """Use `app.lines` to inspect and unblock jobs that must run in order.

    The task option `order` gives each job a key, such as "account:7". The unfinished jobs with the same key run one at
    a time, and are called a line. Get one line with `app.lines["account:7"]`.
    """

    def __getitem__(self, key: str) -> OrderLine:
        """Return a handle to the jobs that run in order under this key, without reading the store."""
        return OrderLine(self._app, key)

    def list(self, *, blocked: bool = False, after: str = "", limit: int = 50) -> list[LineInfo]:
        """Return a page of lines.

        A line is a group of unfinished jobs that run one at a time, because they have the same `order` key.

        - `blocked`: if True, return only lines that are stuck because their first job has failed permanently.
        - `after`: to get the next page, pass the last order key of the previous page.
        - `limit`: the page size, 50 by default.
        """
        return run_operation(self._app, lines.ls, blocked=blocked, after=after, limit=page_size(limit)).lines
