"""The kinds of problems that Relet detects, and the `Problem` record that describes one."""

from __future__ import annotations

from collections.abc import Iterator
from enum import StrEnum, auto
from urllib.parse import quote
from uuid import UUID

import msgspec

from relet.rules.monitoring.alerts import Severity
from relet.store.port.alerts import SilenceRow


class Kind(StrEnum):
    """A kind of problem. Problems of equal severity are listed in this order, unless they harm many jobs.

    The values appear in JSON, in metrics and in the keys of alerts, so they must not be renamed.
    """

    STORE_IS_COPY = auto()
    NODE_UNAVAILABLE = auto()
    CLUSTER_DEGRADED = auto()
    NO_WORKER = auto()
    RESULTS_REFUSED = auto()
    UNDO_FAILED = auto()
    QUEUE_UNSERVED = auto()
    QUEUE_PAUSED = auto()
    KEY_MISSING = auto()
    NO_CAPABLE_WORKER = auto()
    LIMIT_UNDECLARED = auto()
    BEAT_STOPPED = auto()
    SCHEDULE_FAILING = auto()
    SCHEDULE_OVERDUE = auto()
    SCHEDULE_UNRUNNABLE = auto()
    BREAKER_OPEN = auto()
    NEWER_CODE_NEEDED = auto()
    LINES_BLOCKED = auto()
    FLOW_HELD = auto()
    FLOW_CHANGED = auto()
    DEPENDENCY_DEAD = auto()
    JOBS_FAILING = auto()
    JOBS_BLOCKED = auto()
    TRANSACTION_LEFT_OPEN = auto()
    DATABASE_UNAVAILABLE = auto()
    QUEUE_FAILING = auto()
    QUEUE_CLOSED = auto()
    BACKLOG = auto()
    LIMIT_PAUSED = auto()
    WORKER_LOST = auto()
    WORKER_HUNG = auto()
    WORKER_FAILING = auto()
    SEAT_AT_RISK = auto()
    LONG_RUN = auto()
    INBOX_STALLED = auto()
    OUTBOX_STALLED = auto()
    WEBHOOKS_UNSENT = auto()
    WEBHOOK_FAILING = auto()
    VACUUM_BLOCKED = auto()
    OLD_STORE = auto()
    MOVE_UNFINISHED = auto()
    ALERTS_FAILING = auto()
    ACCESS_EXPIRING = auto()
    DEAD_LETTERS = auto()
    CUSTOMER_HELD = auto()
    FLOW_WAITING = auto()

    def key(self, subject: str = "") -> str:
        """Return the identifier for a problem of this kind that affects `subject`, such as "breaker_open:stripe"."""
        return f"{self}:{subject}" if subject else self.value


class Problem(msgspec.Struct, frozen=True):
    """One detected problem, such as a stalled queue or a lost worker."""

    kind: Kind
    subject: str
    """The name of the affected queue, task or other thing. It must not change while the problem lasts."""
    severity: Severity
    what: str
    next: str
    since_at: int
    """When the problem began or, if that is unknown, when its subject was last seen healthy."""
    page: str
    """The dashboard page with the details, relative to the overview."""
    causes: tuple[str, ...] = ()
    """The ids of other problems that could be the root cause of this one, such as "breaker_open:stripe".

    If one of them is reported too, this problem is shown beneath it. The first match wins.
    """
    fix: tuple[str, dict[str, str]] | None = None
    """The action that would fix the problem, as its name and its input. The dashboard offers it as a button."""
    queue: str = ""
    """The name of the queue in which this problem keeps due jobs from starting, if any.

    It is left empty for a queue that is simply paused or has no worker.
    """
    order_key: str = ""
    """The order key whose jobs this problem holds up, if any."""
    quiet: bool = False
    """Whether the problem is only listed. It raises no alert by itself, because it has done no harm so far."""
    advisory: bool = False
    """Whether `relet doctor` shows this problem as a note while it is a warning, so that `--strict` passes."""
    count: int = 0
    """The number of failed jobs, if the alert should be sent again when that has grown tenfold."""
    harmed_jobs: int | None = None
    """The number of jobs that wait, or that have failed in the last hour, if the problem is about such jobs."""
    alerted_with: str = ""
    """The key of another listed problem whose alert covers this one too, such as the failure that opened a breaker."""
    alert_severity: Severity | None = None
    """The highest severity of this problem and its unsilenced effects, leaving out the quiet ones. None if all are.

    It is filled in after all problems have been detected.
    """
    silence: SilenceRow | None = None
    """The silence that covers this problem. It is filled in after all problems have been detected."""
    effects: tuple[Problem, ...] = ()
    """The other problems that this one causes. They are filled in after all problems have been detected."""

    @property
    def job_id(self) -> bytes | None:
        """The id of the job that has the details, if `page` is the page of a job."""
        section, _, name = self.page.rpartition("/")
        return UUID(name).bytes if section == "/jobs" else None

    @property
    def key(self) -> str:
        """The text that identifies this problem for as long as it lasts."""
        return self.kind.key(self.subject)

    @property
    def alert_key(self) -> str:
        """The key of the alert that reports this problem."""
        return self.alerted_with or self.key


Problems = Iterator[Problem]


def page_of(section: str, name: str) -> str:
    """Return the path of the dashboard page about one queue, worker or other named thing."""
    return f"/{section}/{quote(name, safe='')}"
