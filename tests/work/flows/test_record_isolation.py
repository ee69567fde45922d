"""A write to one step changes no step that differs from it only in its flow, round, name or key."""

from collections.abc import Callable
from itertools import product
from typing import Any

import pytest
from msgspec.structs import replace

from relet.errors import UsageError
from relet.job.steps import FIRST_WINNER, StepKind, StepRow, StepState
from relet.store.port.flows import NewEvent, NextRound, Recorded, StepRecord, WriteMode
from relet.store.port.values import JobUpdates
from tests.store.beds import Bed
from tests.store.helpers import IDS, Worker, new, news, put
from tests.support.units import DAY, HOUR

OPEN, DONE, FAILED = StepState.OPEN, StepState.DONE, StepState.FAILED


class TwoFlows:
    """Two running flows in their second round, driven through the store. Both have failed one attempt."""

    def __init__(self, bed: Bed) -> None:
        self.store = bed.open()
        self.worker = Worker(self.store, lease_us=DAY)
        self.other, self.job = put(self.store, *news(2))
        for claim in self.worker.claim():
            self.worker.fail(claim)
        bed.advance(HOUR)
        self.store.promote(10)
        _, self.claim = self.worker.claim()
        self.step = StepRow(self.job, 2, "paid", "b", 1, StepKind.WAIT)
        for job in (self.other, self.job):
            self.write(WriteMode.FENCE, replace(self.step, job_id=job), first=True)
            self.end_round(job, 1)

    def write(self, mode: WriteMode, *rows: StepRow, **fields: Any) -> list[Recorded]:
        records = [StepRecord(self.claim.epoch, row, mode, **fields) for row in rows]
        if mode is WriteMode.ABANDON:
            return self.store.record_steps(self.worker.id, records)
        return list(self.worker.turn(updates=JobUpdates(records=records)).recorded)

    def fence(self, **fields: Any) -> StepRecord:
        return StepRecord(self.claim.epoch, replace(self.step, **fields), WriteMode.FENCE)

    def end_round(self, job: bytes, number: int) -> None:
        self.store.begin_round(self.worker.id, self.fence(job_id=job, round=number), NextRound("{}", (), ()))

    def fill(self, **fields: Any) -> list[StepRow]:
        """Save a step for every combination of two flows, rounds, names and keys."""
        rows = [
            replace(self.step, job_id=job, round=number, name=name, key=key, **fields)
            for job, number, name, key in product((self.other, self.job), (1, 2), ("other", "paid"), "ab")
        ]
        self.write(WriteMode.SAVE, *rows, delay_us=HOUR)
        return rows

    def emit(self, name: str, value: str) -> int:
        return self.store.emit(NewEvent(IDS.job(), name, value, "ann"))

    def rows(self) -> set[StepRow]:
        return {row for job in (self.other, self.job) for row in self.store.insights.steps(job)}

    def changed_by(self, action: Callable[[], object]) -> set[tuple[bytes, int, str]]:
        """Return the flow, round and label of each step that `action` adds, changes or deletes."""
        before = self.rows()
        action()
        return {(row.job_id, row.round, row.label) for row in before ^ self.rows()}


@pytest.fixture
def flows(bed: Bed) -> TwoFlows:
    return TwoFlows(bed)


@pytest.mark.parametrize(
    ("mode", "state", "changes"),
    [
        (WriteMode.NUMBER, DONE, True),
        (WriteMode.NUMBER, OPEN, False),
        (WriteMode.REFUSE, DONE, True),
        (WriteMode.ABANDON, OPEN, True),
        (WriteMode.ABANDON, DONE, False),
        (WriteMode.SAVE, OPEN, True),
        (WriteMode.SAVE, FAILED, False),
    ],
)
def test_updating_one_flow_step_changes_no_other_step(
    flows: TwoFlows, mode: WriteMode, state: StepState, changes: bool
):
    """The update applies only if the state of the step allows it."""
    flows.fill(state=state)
    changed = flows.changed_by(lambda: flows.write(mode, replace(flows.step, tries=1, result_no=5)))
    assert changed == ({(flows.job, 2, "paid[b]")} if changes else set())


def test_skipping_one_waiting_step_leaves_the_other_steps_waiting(flows: TwoFlows):
    flows.fill()
    assert flows.changed_by(lambda: flows.store.skip_step(flows.job, "paid[b]", "ann")) == {(flows.job, 2, "paid[b]")}


def test_events_are_not_delivered_to_steps_from_before_a_flow_restarted(flows: TwoFlows):
    flows.fill()
    expected = set(product((flows.other, flows.job), [2], ("paid[a]", "paid[b]")))
    assert flows.changed_by(lambda: flows.emit("paid", "1")) == expected


def test_event_does_not_complete_an_ordinary_step_with_the_same_name(flows: TwoFlows):
    flows.fill(kind=StepKind.STEP)
    assert flows.changed_by(lambda: flows.emit("paid", "1")) == set()


def test_event_is_delivered_only_to_waiting_steps_that_have_not_timed_out(flows: TwoFlows, bed: Bed):
    flows.fill()
    flows.write(WriteMode.SAVE, flows.step, delay_us=DAY)
    bed.advance(2 * HOUR)
    assert flows.changed_by(lambda: flows.emit("paid", "1")) == {(flows.job, 2, "paid[b]")}


def test_waiting_step_times_out_if_its_event_arrives_too_late(flows: TwoFlows, bed: Bed):
    """Other steps can still receive the same event."""
    flows.fill()
    flows.write(WriteMode.SAVE, flows.step, delay_us=1)
    bed.advance(2)
    flows.emit("paid", "1")
    (answer,) = flows.write(WriteMode.SAVE, replace(flows.step, state=DONE))
    assert answer.row is not None
    assert (answer.row.state, answer.row.value) == (DONE, None)


def test_repeated_request_to_discard_an_event_discards_only_one(flows: TwoFlows):
    flows.emit("other", "0")
    flows.write(WriteMode.SAVE, flows.step)
    for value in "123":
        flows.emit("paid", value)
    for _ in range(2):
        flows.write(WriteMode.REFUSE, replace(flows.step, tries=1))
        assert [row.value for row in flows.rows()] == ["2"]


def test_flow_saves_which_event_came_first_only_after_accepting_its_value(flows: TwoFlows):
    flows.fill()
    flows.emit("paid", "1")
    flows.emit("other", "2")

    def choose(paid: StepState, other: StepState) -> None:
        rows = [replace(flows.step, state=paid), replace(flows.step, name="other", state=other)]
        winner = flows.store.keep_earliest_event(flows.worker.id, flows.fence(), rows).row
        assert winner is not None
        assert winner.value == "1"

    assert flows.changed_by(lambda: choose(OPEN, DONE)) == set()
    assert flows.changed_by(lambda: choose(DONE, DONE)) == {(flows.job, 2, "paid[b]"), (flows.job, 2, "other[b]")}
    assert [row.label for row in flows.rows() if row.task == FIRST_WINNER] == ["paid[b]"]


@pytest.mark.parametrize(("value", "state"), [(None, OPEN), ("1", DONE)], ids=["still failed", "succeeded since"])
def test_retrying_a_flow_resets_only_the_step_that_caused_its_failure(
    flows: TwoFlows, value: str | None, state: StepState
):
    rows = flows.fill(kind=StepKind.RUN, state=FAILED, value=value)
    elsewhere = [row for row in rows if (row.job_id, row.round) != (flows.job, 2)]
    flows.write(WriteMode.BLAME, replace(flows.step, kind=StepKind.RUN), *elsewhere)
    flows.worker.bury(flows.claim)

    assert flows.changed_by(lambda: flows.store.retry_dead(flows.job, None, "ann")) == {(flows.job, 2, "paid[b]")}
    assert {row.state for row in flows.rows()} == {FAILED, state}


def test_restarting_a_flow_deletes_only_its_own_old_steps_and_attempts(flows: TwoFlows, bed: Bed):
    """The restart is sent twice."""
    flows.fill(state=DONE)
    for _ in range(2):
        flows.end_round(flows.job, 2)

    assert {(row.job_id, row.round) for row in flows.rows()} == {(flows.other, 1), (flows.other, 2), (flows.job, 2)}
    assert bed.rows("select job_id from relet.attempt") == [(flows.other,)]
    assert bed.rows("select round from relet.flow order by job_id") == [(2,), (3,)]


def test_flow_cannot_restart_while_its_own_child_job_is_unfinished(flows: TwoFlows):
    """Child jobs of other flows or from before an earlier restart do not count."""
    flows.fill()
    for job, number, state in ((flows.other, 2, OPEN), (flows.job, 1, OPEN), (flows.job, 2, DONE)):
        (child,) = put(flows.store, new("child"))
        flows.write(WriteMode.SAVE, StepRow(job, number, "child", "", 2, StepKind.RUN, state, child_id=child))

    flows.end_round(flows.job, 2)
    with pytest.raises(UsageError, match="child job child is unfinished"):
        flows.end_round(flows.other, 2)


def test_saving_the_progress_of_a_flow_does_not_change_another_flow(flows: TwoFlows, bed: Bed):
    flows.write(WriteMode.SAVE, flows.step, resets=True, progress=(50, "halfway"))
    assert bed.rows("select attempt from relet.running order by job_id") == [(1,), (0,)]
    assert bed.rows("select message from relet.flow order by job_id") == [(None,), ("halfway",)]


def test_event_skipped_by_one_flow_step_still_reaches_other_steps(flows: TwoFlows, bed: Bed):
    flows.fill()
    flows.emit("paid", "1")
    later = [replace(flows.step, job_id=job, key=key) for job, key in product((flows.other, flows.job), "cd")]
    records = [StepRecord(flows.claim.epoch, row) for row in later[:-1]]
    records.append(StepRecord(flows.claim.epoch, later[-1], previous_key="b"))

    answers = flows.worker.turn(updates=JobUpdates(records=records)).recorded
    assert [answer.row and answer.row.value for answer in answers] == ["1", "1", "1", None]
    assert bed.rows("select distinct event_position from relet.step where round = 1") == [(None,)]


def test_retrying_one_step_does_not_hide_old_events_from_other_steps(flows: TwoFlows):
    flows.emit("paid", "1")
    flows.write(WriteMode.SAVE, flows.step)
    flows.worker.bury(flows.claim)
    flows.store.retry_flow_from(flows.job, "paid[b]", "ann")
    epoch = flows.worker.take().epoch
    records = [
        StepRecord(flows.claim.epoch, replace(flows.step, job_id=flows.other)),
        StepRecord(epoch, replace(flows.step, key="a")),
        StepRecord(epoch, flows.step, reset_name="paid"),
    ]
    answers = flows.worker.turn(updates=JobUpdates(records=records)).recorded
    assert [answer.row and answer.row.value for answer in answers] == ["1", "1", None]
