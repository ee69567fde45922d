"""Group failed jobs so that one cause gives one alert."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Sequence
from functools import lru_cache

import msgspec

from relet.operations.problems.kinds import Kind
from relet.rules.monitoring.cause import UNREADABLE, cause_key, mask_error
from relet.rules.webhooks import webhook
from relet.runtime.clock import HOUR
from relet.store.port.problems import MAX_FAILED_JOBS, FailedJob, ProblemFacts

MAX_CAUSES_PER_TASK = 5
"""The number of a task's causes that get an alert of their own. Further causes share one."""
RECENT_ERRORS = 100

_STEP_FAILED = re.compile(r"^\S*StepFailed: Step .+? failed[^:]*: ")
"""What a dead flow puts before the error of its step. Without it, the cause is the same as during the step's retries."""
_IDENTIFIER = re.compile(r"[#@/]|[a-z]_\w*[A-Z]")


class FailureGroup(msgspec.Struct):
    """The jobs of one task that have failed with a similar error. Both lists have the oldest failure first."""

    subject: str
    task: str
    dead: list[FailedJob] = msgspec.field(default_factory=list[FailedJob])
    retrying: list[FailedJob] = msgspec.field(default_factory=list[FailedJob])

    @property
    def key(self) -> str:
        """The key of the problem that reports these jobs."""
        return Kind.JOBS_FAILING.key(self.subject)

    @property
    def latest(self) -> FailedJob:
        """The newest dead letter, or else the newest job that is being retried."""
        return (self.dead or self.retrying)[-1]


class FailureGroups:
    """The unmuted dead letters, and the retried jobs whose task has not succeeded since they failed, or mostly fails."""

    def __init__(
        self, facts: ProblemFacts, muted: Collection[str], mostly_failing: Collection[str], *, by_task: bool
    ) -> None:
        """Group the jobs. Pass `by_task` if errors are encrypted, so that the keys do not depend on who may read them."""
        self.succeeded_at = dict(sorted((row.task, row.succeeded_at) for row in facts.activity))
        """The time of each task's last success."""
        self.groups: dict[str, FailureGroup] = {}
        self._by_task = by_task
        self._by_job: dict[bytes, FailureGroup] = {}
        self._causes = Counter[str]()

        def counts(job: FailedJob) -> bool:
            return job.task != webhook.TASK and not (muted and cause_key(job.task, job.error) in muted)

        for job in filter(counts, reversed(facts.dead)):
            self._group_for(job).dead.append(job)
        retrying = sorted((*facts.retrying, *facts.retrying_later), key=lambda job: job.first_failed_at)
        for job in filter(counts, retrying):
            if job.failed_at >= self.succeeded_at.get(job.task, 0) or job.task in mostly_failing:
                self._group_for(job).retrying.append(job)

    def key_of_job(self, job_id: bytes) -> str:
        """Return the key of the problem that reports this job's failure, or "" if there is none."""
        return group.key if (group := self._by_job.get(job_id)) else ""

    def key_of_error(self, error: str, task: str = "") -> str:
        """Return the key of the first problem that reports this error, in one task or in any, or "" if there is none."""
        for group in self.groups.values():
            if group.task == task and group.subject == task:
                return group.key
            if task in ("", group.task) and _pattern(error) == _pattern(group.latest.error) != UNREADABLE:
                return group.key
        return ""

    def _group_for(self, job: FailedJob) -> FailureGroup:
        task = job.task
        pattern = UNREADABLE if self._by_task else _pattern(job.error)
        subject = task if pattern == UNREADABLE else f"{task}/{cause_key(task, pattern)[:8]}"
        if subject not in self.groups and self._causes[task] >= MAX_CAUSES_PER_TASK:
            subject = task
        if subject not in self.groups:
            self._causes[task] += 1
            self.groups[subject] = FailureGroup(subject, task)
        group = self._by_job[job.id] = self.groups[subject]
        return group


def commonest_recent_error(jobs: Sequence[FailedJob]) -> str:
    """Return the commonest error of the last hour's newest jobs, and the latest of equally common ones.

    The jobs must be sorted oldest first. Quoted text and ids count only among errors that are otherwise alike.
    """
    recent = [job.error for job in reversed(jobs[-RECENT_ERRORS:]) if jobs[-1].failed_at - job.failed_at < HOUR]
    errors = Counter(recent)
    patterns = Counter(map(_pattern, recent))
    return max(errors, key=lambda error: (patterns[_pattern(error)], errors[error]))


@lru_cache(maxsize=2 * MAX_FAILED_JOBS)
def _pattern(error: str) -> str:
    """Mask an error as the dead letters do, and also mask whole words such as `ch_3NxYz`, addresses and paths.

    The causes of dead letters cannot be made coarser themselves, because their keys are stored with mutes and notes.
    """
    kind, *words = mask_error(_STEP_FAILED.sub("", error)).split(" ")
    return " ".join((kind, *("#" if _IDENTIFIER.search(word) else word for word in words)))
