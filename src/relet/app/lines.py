"""`app.lines`: inspect and unblock groups of jobs that must run one at a time, in order.

Such a group is called a line. It consists of the unfinished jobs for which the task option `order` gives the same key.
This is the Python interface to `relet.operations.lines`.
"""

from __future__ import annotations

from uuid import UUID

from relet.app.base import AdminNamespace
from relet.operations import lines
from relet.operations.python import OperationApp, run_operation
from relet.records.jobs import Change, JobInfo, LineInfo
from relet.store.port.page import page_size


class OrderLine:
    """A group of unfinished jobs that run one at a time, in order: `app.lines["account:7"]`.

    The jobs form a group because the task option `order` gives them the same key, here "account:7". Each method raises
    NotFound if no unfinished job has that key.

    `retry`, `skip` and `release` act on the group's first job, which may have changed since you looked. To be safe,
    pass the id of the job that you expect as `head`. The method then raises Refused if another job is first.
    """

    def __init__(self, app: OperationApp, key: str) -> None:
        self._app = app
        self.key = key

    def status(self) -> LineInfo:
        """Return the first job of this group of jobs that run in order, and how many jobs wait behind it."""
        return run_operation(self._app, lines.show, key=self.key, limit=1).line

    def waiting(self, *, limit: int = 50) -> list[JobInfo]:
        """Return the jobs that wait behind the first job of this ordered group, in the order in which they will run."""
        return run_operation(self._app, lines.show, key=self.key, limit=page_size(limit)).jobs

    def retry(self, *, head: UUID | str | None = None, by: str = "") -> Change:
        """Retry the first job of this group of jobs that run in order. It runs now, and the others still wait for it.

        Raises Refused unless that job has failed permanently or is scheduled for later.
        """
        return run_operation(self._app, lines.retry, by, key=self.key, head=head)

    def skip(self, reason: str = "", *, head: UUID | str | None = None, by: str = "") -> Change:
        """Give up on the first job in this group of jobs that run in order, so that the next one can run. If the first
        job has failed permanently, it is marked as resolved. Otherwise it is cancelled, and the next job runs once it
        has stopped.
        """
        return run_operation(self._app, lines.skip, by, key=self.key, head=head, reason=reason)

    def release(self, *, head: UUID | str | None = None, by: str = "") -> Change:
        """Unblock a group of jobs that run in order: the remaining jobs stop waiting for the first one. The first job
        is not cancelled or changed, so it may run at the same time as the others, or after them.
        """
        return run_operation(self._app, lines.release, by, key=self.key, head=head)

    def __repr__(self) -> str:
        return f"<Line {self.key}>"


class OrderLines(AdminNamespace):
    """`app.lines`: the groups of jobs that run one at a time, in order, because the task option `order` gives them the
    same key. Get one group with `app.lines["account:7"]`.
    """

    def __getitem__(self, key: str) -> OrderLine:
        """Return a handle to the jobs that run in order under this key, without reading the store."""
        return OrderLine(self._app, key)

    def list(self, *, blocked: bool = False, after: str = "", limit: int = 50) -> list[LineInfo]:
        """Return a page of lines. A line is a group of unfinished jobs that run one at a time, because the task option
        `order` gives them the same order key.

        - `blocked`: if True, return only lines that are stuck because their first job has failed permanently.
        - `after`: to get the next page, pass the last order key of the previous page.
        - `limit`: the page size, 50 by default.
        """
        return run_operation(self._app, lines.ls, blocked=blocked, after=after, limit=page_size(limit)).lines
