"""Put a job under the limits that its task declares, if it was enqueued without them.

That happens if the sender did not have the task's code, or had a version from before the limit was added. It also
happens to every job of a Celery task that only an operator has limited.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from relet.app.tasks.limit import TaskLimit
from relet.app.tasks.task import AnyTask
from relet.errors import UsageError
from relet.job.job import Claim, Flag, Options
from relet.job.outcome import Ended, Outcome
from relet.rules.limits.keyed_limits import LimitRequest


def outcome_if_limits_missing(task: AnyTask, claim: Claim, options: Options) -> Outcome | None:
    """Return the outcome that adds the task's missing limits to the job and requeues it, or None if it has them all.

    Limits are only ever added, so workers with different versions of the task cannot pass a job back and forth.
    """
    present = {name for name, _, _ in options.gates}
    missing = [limit for limit in task._spec.limits if limit.limit.name not in present]
    by_operator = task.app._operator_limits.get(task.name)
    if not missing and (by_operator is None or by_operator in present):
        return None
    arguments: Mapping[str, Any] = {}
    if any(limit.per or limit.units for limit in missing):
        codec = task._codec if options.input is None else task._codec.without_input
        try:
            arguments = codec.arguments(claim.args)
        except BaseException:  # noqa: BLE001  the run decodes the arguments again, and decides what the error means
            return None
    requests = [_request_of(limit, task, arguments) for limit in missing]
    if by_operator is not None:
        requests.append((by_operator, "", 1))
    return Outcome(
        Ended.SNOOZE,
        error=f"it was enqueued without its task's limits, and now waits for {', '.join(name for name, _, _ in requests)}",
        delay_us=0,
        started=False,
        resumes=bool(claim.flags & Flag.RESUMES),
        option_changes={"gates": [*options.gates, *requests]},
    )


def _request_of(limit: TaskLimit, task: AnyTask, arguments: Mapping[str, Any]) -> LimitRequest:
    """Return how the job counts against a limit. The jobs whose arguments give no valid key share the empty key."""
    try:
        return limit.gate(arguments, task.app._hash_key)
    except UsageError:
        return limit.limit.name, "", 1
