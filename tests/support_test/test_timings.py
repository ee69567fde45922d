"""The record of processor times counts child processes, and changes only where a time has really changed."""

import subprocess
import sys

from tests.support.timings import group_of, processor_seconds, read_record, update_record

THIS = "tests/support_test/test_timings.py::test_record_changes_only_where_it_matters"
BUSY = "import time\nwhile time.process_time() < 0.2: pass\nprint(flush=True)\ninput()"


def test_record_changes_only_where_it_matters(tmp_path):
    record = tmp_path / "timings.toml"
    record.touch()
    update_record({f"{THIS}[{engine}]": [2] for engine in ("sqlite", "postgres", "cluster", "relay")}, record)

    measured = {
        f"{THIS}[sqlite]": [2.9],
        f"{THIS}[postgres]": [4, 8.4],
        f"{THIS}[cluster]": [0.09],
        f"{THIS}_and_was_renamed": [5],
        THIS: [0.26],
    }
    update_record(measured, record)

    assert read_record(record) == {THIS: 0.3, f"{THIS}[sqlite]": 2, f"{THIS}[postgres]": 6, f"{THIS}[relay]": 2}


def test_cases_are_grouped_by_function_and_engine():
    cases = ["test_a", "test_a[1]", "test_a[1-postgres]", "test_a[postgres-2]"]

    assert list(map(group_of, cases)) == ["test_a", "test_a", "test_a[postgres]", "test_a[postgres]"]


def test_time_of_a_child_counts_while_it_runs_and_after_it_has_ended():
    before = processor_seconds()
    with subprocess.Popen([sys.executable, "-c", BUSY], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        child.stdout.readline()
        while_it_runs = processor_seconds() - before
        child.communicate(b"\n")

    assert while_it_runs > 0.15
    assert processor_seconds() - before > 0.15
