"""Test that the outcome of a run is transferred intact from a child process."""

import msgspec

from relet.job.outcome import Ended, Outcome
from relet.work.executors.child_protocol import RunFinished, from_child


def test_job_outcome_sent_by_a_child_process_keeps_all_its_fields_when_decoded() -> None:
    sent = Outcome(
        Ended.FAILURE,
        "1",
        "error",
        "stack",
        5,
        False,
        ("task:a",),
        "call:b",
        True,
        True,
        True,
        False,
        True,
        True,
        {"a": 1},
        7,
        is_expected=True,
        is_committed=True,
        began_no_step=True,
        is_interrupted=True,
        late_answer=True,
        checkpoint=9,
        has_enqueued=True,
        error_class="KeyError",
        hold=("cause", "remedy"),
    )
    assert all(getattr(sent, name) != getattr(Outcome(Ended.SUCCESS), name) for name in Outcome.__struct_fields__)
    done = from_child.decode(msgspec.json.encode(RunFinished(sent, None, (), clean=True)))
    assert isinstance(done, RunFinished)
    assert done.outcome == sent
