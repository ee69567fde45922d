"""Build the advice of `relet why` where a retry would repeat a flow's child job with `at_most_once`."""

from __future__ import annotations


def advice_for_child(job_id: str, flow_id: str, *, is_given_up: bool) -> str:
    """Return what to do about the interrupted job. `is_given_up` means that its flow no longer uses it."""
    if is_given_up:
        return (
            f"Its flow {flow_id} has given it up, and a new run of that flow would do this work again. If the work was "
            f"done, reverse it by hand. Then: relet dead resolve {job_id}"
        )
    return (
        f"If its work is not done: relet dead retry {job_id}; if it is, add an argument with which the task skips that "
        f"work, using --set NAME=VALUE. Then continue its flow: relet why {flow_id}"
    )


def advice_for_flow(child_id: str, *, is_undone: bool) -> str:
    """Return what to do about a dead flow with an interrupted child job."""
    repeat = "It cannot be retried after its undo, and a copy would" if is_undone else "A retry can"
    return (
        f"{repeat} do the work of job {child_id} again, which may run only once and was cut short. Check that "
        f"job first: relet why {child_id}"
    )


def advice_for_undo(job_id: str, child_id: str) -> str:
    """Return what to do about an undo job that has died because it lacks the result of an interrupted job."""
    return (
        f"A retry would do the work of job {child_id} again, and then undo it only once. If that work was done, "
        f"reverse it by hand instead. Then: relet dead resolve {child_id} {job_id}"
    )
