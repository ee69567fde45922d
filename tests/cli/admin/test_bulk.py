"""The exit status of `relet bulk` shows whether every selected job was changed."""

import pytest

from relet.job.job import Options
from relet.operations import bulk
from tests.cli.conftest import Cli, SampleStore, text


def test_bulk_command_reports_skipped_jobs_and_exits_with_status_4(cli: Cli, shop: SampleStore) -> None:
    skipped, retried = shop.die(options=Options(unique="k")), shop.die()
    shop.add(options=Options(unique="k"))
    ran = cli("bulk", "start", "retry", "--all", "--yes")
    assert (ran.status, shop.state(skipped), shop.state(retried)) == (4, "dead", "ready")
    assert f"skipped {text(skipped)}" in ran.err


def test_undoing_a_bulk_cancel_reports_the_jobs_that_it_cannot_restore(cli: Cli, shop: SampleStore) -> None:
    parent, child = shop.chain(2)
    action = cli("bulk", "start", "cancel", "--state", "waiting", "--yes", "--json").json["id"]
    cli("jobs", "cancel", text(parent))
    ran = cli("bulk", "undo", action)
    assert ran.status == 4
    assert f"not undone {text(child)}" in ran.err


def test_undo_of_a_bulk_cancel_can_resume_after_a_closed_queue_is_reopened(
    cli: Cli, shop: SampleStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bulk, "BATCH_SIZE", 1)  # The check before the undo then sees only the first job.
    _, blocked, _ = (shop.add(queue=queue)[0] for queue in "abc")
    action = cli("bulk", "start", "cancel", "--all", "--yes", "--json").json["id"]
    shop.store.close_open_queue("b", "ann", "")
    ran = cli("bulk", "undo", action)
    assert ran.status == 4
    assert f"stopped at {text(blocked)}" in ran.err
    cli("queues", "resume", "b")
    assert cli("bulk", "undo", action).status == 0
    assert [job["queue"] for job in cli("jobs", "ls", "--state", "ready", "--json").json["jobs"]] == ["c", "b", "a"]


def test_bulk_action_is_not_started_if_no_job_matches_its_filter(cli: Cli, shop: SampleStore) -> None:
    (job_id,) = shop.add()
    assert cli("bulk", "start", "cancel", "--queue", "other", "--yes").status == 3
    assert (shop.state(job_id), cli("bulk", "ls").rows) == ("ready", [])
