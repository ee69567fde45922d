"""The results of the queries about failed jobs."""

from __future__ import annotations

from typing import NamedTuple


class FatalStep(NamedTuple):
    """The step whose failure made a flow fail."""

    name: str
    key: str
    child_id: bytes | None
    """The id of the child job that ran the step, or None for an inline step."""
    error_kind: str
    """The class name of the step's error."""
    error: str


class LateStep(NamedTuple):
    """A step that a dead flow ran after the failure of which it died, for example in an `except` block."""

    label: str
    failed_label: str


class Obstacles(NamedTuple):
    """The reasons for which the store would now refuse to retry or to delete a finished job."""

    is_given_up: bool = False
    """The job cannot be retried, because it is the child of a flow that no longer uses it."""
    is_undone: bool = False
    """The job cannot be retried, because it is a flow whose undo has begun."""
    late_step: LateStep | None = None
    """The job is a flow that can be retried only from a chosen step, because this step followed its failure."""
    key_holder: bytes | None = None
    """The unfinished job that has the same unique key. Until it ends, only a retry with another key can succeed."""
    is_needed: bool = False
    """The job cannot be deleted, because an unfinished job or an undo still needs it."""


class RetryCount(NamedTuple):
    """The number of scheduled jobs that wait for a retry."""

    jobs: int
    is_partial: bool
    """Whether the count stopped at its limit, so that there may be more."""
