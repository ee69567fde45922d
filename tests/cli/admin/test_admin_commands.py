"""`relet bulk`, `customers`, `tasks` and `views`."""

from __future__ import annotations

import pytest

from relet.clock import Ids
from relet.job.job import NewJob
from relet.operations import bulk_actions
from relet.rules.monitoring.run_stats import COLUMNS, bucket
from relet.store.port.metrics import PendingStats
from tests.cli.conftest import Cli, SampleStore
from tests.support.customers import options_for_customer
from tests.support.units import SECOND


def flood(shop: SampleStore) -> None:
    shop.store.enqueue(
        [
            NewJob(Ids().job(), "t", args=f'{{"customer":"{name}"}}', options=options_for_customer(name))
            for name in ("globex", "globex", "acme")
        ]
    )


def test_bulk_action_can_be_previewed_run_with_progress_and_undone(
    cli: Cli, shop: SampleStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bulk_actions, "FOREGROUND_TIME_US", 0)
    flood(shop)
    command = ("bulk", "start", "cancel", "--arg", "customer=globex")
    assert cli(*command).status == 2
    assert cli(*command, "--dry-run", "--json").json["matched"] == 2
    done = cli(*command, "--yes")
    assert "done: 2 of 2 jobs cancelled" in done.out
    assert all(text in done.err for text in ("for example", "selecting", "relet bulk undo"))
    assert "globex" in cli("bulk", "ls").out
    assert cli("bulk", "undo", done.out.split()[0], "--json").json["undone"] == 2
    assert len(cli("jobs", "ls", "--customer", "globex", "--state", "ready", "--json").json["jobs"]) == 2


@pytest.mark.slow
def test_cli_can_pause_throttle_and_resume_the_jobs_of_one_customer(cli: Cli, shop: SampleStore) -> None:
    flood(shop)
    cli("customers", "pause", "acme")
    assert cli("customers", "ls").out.splitlines()[1].split() == ["acme", "1", "0", "0", "paused"]
    assert cli("customers", "throttle", "acme", "--rate", "often").status == 2
    assert "10/min" in cli("customers", "throttle", "acme", "--rate", "10/min").out
    assert [hold["rate"] for hold in cli("customers", "resume", "acme", "--json").json["holds"]] == ["10/min"]
    assert cli("customers", "resume", "acme", "--json").json["holds"] == []


def test_tasks_command_lists_the_slowest_task_first(cli: Cli, shop: SampleStore) -> None:
    for task, us in (("quick", SECOND), ("slow", 540 * SECOND)):
        row = {"succeeded": 1, "run_us": us, f"run_{bucket(us)}": 1, "run_max_us": us}
        shop.store.add_run_stats(PendingStats({("q", task): [row.get(name, 0) for name in COLUMNS]}, {}))
    lines = [line.split() for line in cli("tasks").out.splitlines()[1:]]
    assert lines == [["slow", "1", "0", "9m", "9m"], ["quick", "1", "0", "1s", "1s"]]


def test_named_job_search_can_be_saved_as_a_view_and_removed(cli: Cli, shop: SampleStore) -> None:
    assert "state:dead" in cli("views", "save", "failed", "state:dead").out
    assert cli("views", "rm", "failed", "--json").json["views"] == []
