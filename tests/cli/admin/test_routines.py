"""`relet routines` lists, triggers, pauses, disables and enables routines."""

from __future__ import annotations

from pathlib import Path

import pytest

from relet import State
from relet.job.outcome import Ended
from relet.job.settlement import DeadReason
from relet.records import FiringInfo, RoutineStatus
from relet.rules.schedules.recurrence import Recurrence
from relet.rules.schedules.schedule import Mode, Schedule, ScheduleKind
from relet.store.port.values import ClaimRequest, JobUpdates, Lane
from tests.cli.conftest import Cli, SampleStore
from tests.cli.schema_check import conforms


def declare(shop: SampleStore) -> None:
    hourly = Recurrence.of(every="1h")
    shop.store.declare_schedules(
        [
            Schedule(
                name="fetch", kind=ScheduleKind.ROUTINE, mode=Mode.SCHEDULED, task="mail", rule=hourly, max_failures=1
            ),
            Schedule(
                name="process", kind=ScheduleKind.ROUTINE, mode=Mode.TRIGGERED, task="mail", depends_on=("fetch",)
            ),
        ],
        "worker-1",
    )


def next_of(name: str, cli: Cli) -> str:
    """Return the routine's next due time as printed by `relet routines show`."""
    (line,) = (line for line in cli("routines", "show", name).out.splitlines() if line.startswith("next"))
    return line.removeprefix("next").strip()


def test_ls_and_show_print_the_next_run_and_the_history_of_scheduled_tasks(cli: Cli, shop: SampleStore) -> None:
    assert "no worker has declared a routine" in cli("routines", "ls").err
    declare(shop)
    assert next_of("fetch", cli).endswith(" ago")
    (firing,) = shop.store.fire_due(shop.ids.jobs, 10).fired
    assert next_of("fetch", cli).startswith("in ")

    found = cli("routines", "ls", "--json").json["routines"]
    assert [(row["name"], row["state"], row["rule"]) for row in found] == [
        ("fetch", "queued", "every hour"),
        ("process", "idle", ""),
    ]
    assert all(conforms(row, RoutineStatus) for row in found)
    shown = cli("routines", "show", "fetch", "--json").json
    assert [row["job_id"] is not None for row in shown["history"]] == [True]
    assert all(conforms(row, FiringInfo) for row in shown["history"])
    assert (shown["routine"]["queued"], shown["routine"]["running"]) == ([shown["history"][0]["job_id"]], [])
    assert "not finished" in cli("routines", "show", "fetch").out
    assert firing.schedule == "fetch"

    wrong = cli("routines", "show", "fetsch")
    assert (wrong.status, "Did you mean 'fetch'?" in wrong.err) == (3, True)


def test_operator_can_enable_a_scheduled_task_that_was_disabled_after_a_failure(cli: Cli, shop: SampleStore) -> None:
    declare(shop)
    shop.store.fire_due(shop.ids.jobs, 10)
    want = ClaimRequest(1, (Lane("default", -1),), ("mail",))
    (claim,) = shop.store.turn(shop.session, (), JobUpdates(), want).claims
    shop.end(claim, State.DEAD, Ended.REJECT, error="no disk", dead_reason=DeadReason.REJECTED)

    assert cli("routines", "ls", "--json").json["routines"][0]["state"] == "disabled"
    assert "by relet: its last run failed" in cli("routines", "ls").out
    refused = cli("routines", "trigger", "fetch")
    assert refused.status == 4
    assert "it is disabled by relet" in refused.err
    assert "--force" in refused.err
    assert "enabled 1 routine" in cli("routines", "enable", "fetch").err
    assert "already enabled" in cli("routines", "enable", "fetch").err
    assert cli("routines", "trigger", "fetch", "--json").json["routine"] == "fetch"
    again = cli("routines", "trigger", "fetch")
    assert (again.status, "its last run has not finished" in again.err) == (4, True)
    assert "fetch has not succeeded" in cli("routines", "trigger", "process").err


def test_operator_can_pause_or_disable_a_scheduled_task_and_give_a_reason(cli: Cli, shop: SampleStore) -> None:
    declare(shop)
    assert (
        cli("routines", "pause", "fetch", "process", "--reason", "night", "--json").json["routines"][0]["state"]
        == "paused"
    )
    assert cli("routines", "resume", "fetch").status == 0
    assert cli("routines", "disable", "process", "--reason", "enough").status == 0
    row = cli("routines", "show", "process", "--json").json["routine"]
    assert (row["state"], row["disable_reason"]) == ("disabled", "enough")
    assert cli("routines", "pause", "fetch", "nobody").status == 3


@pytest.mark.usefixtures("shop", "fresh_modules")
@pytest.mark.parametrize("command", ["why", "routines show", "routines trigger", "routines pause"])
def test_cli_explains_that_periodic_tasks_are_registered_when_a_worker_starts(cli: Cli, command: str) -> None:
    Path("reports.py").write_text("from relet import App\napp = App()\n@app.routine(every='1d')\ndef nightly(): ...\n")
    declared = cli(*command.split(), "nightly", "-A", "reports")
    assert declared.status == 3
    assert "Workers register routines when they start" in declared.err
    assert "There is no routine" in cli(*command.split(), "weekly", "-A", "reports").err
