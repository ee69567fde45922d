"""The benchmark that compares Celery on Redis, RabbitMQ and Relet under faults."""

import sys

import pytest

from benchmarks.faults.__main__ import COLUMNS, format_cell, format_table
from benchmarks.faults.brokers import open_broker
from benchmarks.faults.faults import FAULTS
from benchmarks.faults.ledger import Entry, Fate, Result, Stored, evaluate, read_ledger
from benchmarks.faults.trial import Trial

GONE, HELD, DEAD = Stored(()), Stored(["task"]), Stored((), ["task"])


@pytest.mark.parametrize(
    ("events", "stored", "fate"),
    [
        ("sent began finished", GONE, None),
        ("refused", GONE, None),
        ("sent", GONE, Fate.LOST),
        ("sent began", GONE, Fate.LOST),
        ("sent began", HELD, Fate.HELD),
        ("sent began", DEAD, Fate.FAILED),
        ("sent began failed", GONE, Fate.FAILED),
        ("sent began began finished", GONE, Fate.RERUN),
        ("sent began began finished finished", GONE, Fate.FINISHED_TWICE),
        ("sent began finished", DEAD, Fate.FINISHED_BUT_FAILED),
        ("sent began finished", HELD, Fate.FINISHED_BUT_HELD),
    ],
)
def test_fate_follows_from_the_ledger_and_the_broker(events, stored, fate):
    entries = [Entry(event, "task", 0, 1) for event in events.split()]

    assert evaluate(entries, stored, fault_end=0).fates == ({fate: 1} if fate else {})


def test_times_count_from_the_end_of_the_fault():
    early = [("sent", 1), ("began", 2), ("began", 17), ("finished", 18)]
    entries = [Entry(event, "early", time, 1) for event, time in early]
    entries += [Entry(event, "later", time, 1) for event, time in [("sent", 11), ("began", 29), ("finished", 30)]]

    result = evaluate(entries, GONE, fault_end=10)

    assert format_cell(FAULTS["restart"], result) == "1 rerun; handled within 7 s; work resumed within 20 s"


def test_half_written_line_is_not_read(tmp_path):
    (tmp_path / "ledger").write_text('["sent", "task", 1.0, 7]\n["beg')

    assert read_ledger(tmp_path / "ledger") == [Entry("sent", "task", 1.0, 7)]


def test_table_has_each_result_under_its_column():
    results = {("kill", column): Result(9, {Fate.HELD: n}, 0, None, 1) for n, column in enumerate(COLUMNS, 1)}

    header, _, row = (line.split(" | ")[1:] for line in format_table(results, ["kill"], COLUMNS).splitlines())

    assert (header[2], row[2]) == ("Relet, default", "3 stuck")


@pytest.mark.system
def test_trial_counts_the_tasks_of_killed_children(tmp_path):
    with open_broker("Relet", tmp_path, sys.executable, acks_late=True) as broker:
        result = Trial(FAULTS["kill-children"], broker, tmp_path, acks_late=True).run()

    assert result.fates == {Fate.RERUN: 2}
