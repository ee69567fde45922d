"""A worker keeps working after its lock directory has been cleaned up."""

import shutil

from tests.support.waiting import until


def test_worker_whose_lock_directory_was_deleted_warns_instead_of_failing(sqlite_harness, tmp_path):
    sqlite_harness.worker(lock_dir=str(tmp_path / "doomed"))
    until(lambda: sqlite_harness.events_named("session.opened"))
    shutil.rmtree(tmp_path / "doomed")
    until(lambda: sqlite_harness.events_named("worker.lock_file_deleted"))
    assert not sqlite_harness.events_named("chore.failed")
