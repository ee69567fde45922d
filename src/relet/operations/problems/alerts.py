"""Choose the problems that are worth an alert, and combine those with one cause."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from relet.formats.redact import redact
from relet.formats.textsafe import clip
from relet.operations.problems.find import all_problems, describe_problem, limit_each_kind, undetectable_kinds
from relet.operations.problems.kinds import Kind, Problem
from relet.operations.problems.snapshot import Snapshot
from relet.rules.monitoring.alerts import RECOVER_AFTER_US, Alert
from relet.rules.monitoring.severity import RANKS

MAX_TEXT_CHARS = 1_000


class CurrentAlerts:
    """What the alert channels should know at the time of a snapshot."""

    def __init__(self, snapshot: Snapshot) -> None:
        self._snapshot = snapshot
        harmful = [replace(one, severity=one.alert_severity) for one in all_problems(snapshot) if one.alert_severity]
        self._silenced = [problem for problem in harmful if problem.silence]
        audible = [problem for problem in harmful if not problem.silence]
        # Dead letters may stay for weeks. If their causes were summarized, the old ones would hide every new one.
        self._problems = [problem for problem in audible if problem.kind is Kind.JOBS_FAILING]
        self._problems += limit_each_kind(problem for problem in audible if problem.kind is not Kind.JOBS_FAILING)
        by_key: dict[str, list[Problem]] = {}
        for problem in sorted(self._problems, key=lambda problem: RANKS[problem.severity]):
            by_key.setdefault(problem.alert_key, []).append(problem)
        self.alerts = [_alert_of(problems, snapshot.now) for problems in by_key.values()]
        """The alerts, the most serious first."""

    def ongoing(self, announced: Iterable[str]) -> set[str]:
        """Return the keys of earlier alerts that must not be resolved, although `alerts` does not have them.

        Such a problem is silenced, or is now part of another alert, or cannot be checked at the moment, or its jobs
        have been retried and are failing again.
        """
        problems = (*self._problems, *self._silenced)
        keys = {key for problem in problems for key in (problem.key, problem.alert_key)}
        keys |= {effect.key for problem in problems for effect in problem.effects}
        failures = self._snapshot.failures
        succeeding = {task for task, at in failures.succeeded_at.items() if self._snapshot.now - at < RECOVER_AFTER_US}
        keys |= {group.key for group in failures.groups.values() if group.task not in succeeding}
        unknown = undetectable_kinds(self._snapshot)
        keys |= {key for key in announced if key.partition(":")[0] in unknown}
        return keys - {alert.key for alert in self.alerts}


def _alert_of(problems: Sequence[Problem], now: int) -> Alert:
    first, *others = problems
    info = describe_problem(replace(first, effects=(*others, *(effect for one in problems for effect in one.effects))))
    what, advice, *effects = (clip(text, MAX_TEXT_CHARS) for text in (info.what, redact(info.next), *info.effects))
    # A breaker stays open for a while after the failures that opened it have ended.
    breakers = tuple(one.key for one in problems if one.kind is Kind.BREAKER_OPEN and one.alerted_with)
    return Alert(
        first.alert_key,
        first.severity,
        what,
        advice,
        info.page,
        first.since_at,
        tuple(effects),
        noticed_at=now,
        covers=breakers,
        count=max(one.count for one in problems),
    )
