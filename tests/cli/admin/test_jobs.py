"""`relet jobs` lists, shows, explains, cancels, retries and removes jobs."""

from __future__ import annotations

import json

import pytest

from relet import App, State
from relet.records import AttemptInfo, BondInfo, Change, JobInfo
from tests.cli.conftest import Cli, SampleStore, text
from tests.cli.schema_check import conforms
from tests.support.units import SECOND


def test_ls_lists_jobs_of_every_state_newest_first(cli: Cli, shop: SampleStore) -> None:
    ids = [shop.succeed(), shop.die(), shop.run()[0].job_id, *shop.add(1, delay_us=60 * SECOND), *shop.add()]
    ran = cli("jobs", "ls")
    assert ran.status == 0
    assert [row[0] for row in ran.rows] == [text(job_id) for job_id in reversed(ids)]
    assert [row[1] for row in ran.rows] == ["ready", "scheduled", "running", "dead", "succeeded"]


def test_ls_json_matches_documented_schema(cli: Cli, shop: SampleStore) -> None:
    shop.succeed()
    shop.die()
    shop.report_progress(shop.run()[0], 30, "half way")
    shop.add(1, needs=("gpu=a100",))
    found = cli("jobs", "ls", "--json").json
    assert set(found) == {"jobs", "next"}
    assert all(conforms(job, JobInfo) for job in found["jobs"])
    lines = cli("jobs", "ls", "--jsonl").out.splitlines()
    assert [json.loads(line) for line in lines] == found["jobs"]


@pytest.mark.slow
def test_ls_can_filter_jobs_and_list_them_page_by_page(cli: Cli, shop: SampleStore) -> None:
    old = shop.add(3)
    new = shop.add(3, queue="other")
    assert [row[0] for row in cli("jobs", "ls", "--queue", "other").rows] == [text(i) for i in reversed(new)]
    first = cli("jobs", "ls", "--limit", "4", "--json").json
    rest = cli("jobs", "ls", "--limit", "4", "--json", "--before", first["next"]).json
    assert [job["id"] for job in first["jobs"] + rest["jobs"]] == [text(i) for i in reversed(old + new)]
    assert rest["next"] is None
    assert cli("jobs", "ls", "--state", "dead").rows == []
    assert len(cli("jobs", "ls", "--since", "1h").rows) == 6
    assert cli("jobs", "ls", "--until", "1h").rows == []


def test_error_for_an_invalid_time_shows_an_example_duration_and_an_example_timestamp(
    cli: Cli, shop: SampleStore
) -> None:
    ran = cli("jobs", "ls", "--since", "lately")
    assert ran.status == 2
    assert '"2h"' in ran.err
    assert "2030-12-31T18:00" in ran.err


def test_ls_with_the_stuck_flag_shows_only_long_running_jobs(cli: Cli, shop: SampleStore) -> None:
    claim = shop.run()[0]
    assert cli("jobs", "ls", "--stuck").rows == []
    assert [row[0] for row in cli("jobs", "ls", "--stuck", "0").rows] == [text(claim.job_id)]


@pytest.mark.parametrize(
    "command", ["jobs ls", "jobs retry --dry-run", "dead ls", "dead causes", "dead retry --dry-run", "flows ls"]
)
def test_task_filter_accepts_a_short_name_unless_it_is_ambiguous(cli: Cli, shop: SampleStore, command: str) -> None:
    shop.die(task="shop.charge")
    short, full = (cli(*command.split(), "--task", name).rows for name in ("charge", "shop.charge"))
    assert [row[0] for row in short] == [row[0] for row in full]

    shop.die(task="bank.charge")
    assert "bank.charge, shop.charge" in cli(*command.split(), "--task", "charge").err


def test_task_filter_prefers_the_task_with_exactly_that_name(cli: Cli, shop: SampleStore) -> None:
    shop.die(task="shop.charge")
    shop.die(task="charge")
    ran = cli("jobs", "ls", "--task", "charge")
    assert (len(ran.rows), ran.err) == (1, "")


def test_ls_prints_a_notice_to_stderr_when_no_jobs_match(cli: Cli, shop: SampleStore) -> None:
    ran = cli("jobs", "ls")
    assert (ran.status, ran.out) == (0, "")
    assert "no jobs match" in ran.err
    assert cli("jobs", "ls", "--quiet").err == ""
    assert cli("jobs", "ls", "--json").json == {"jobs": [], "next": None}


def test_show_prints_job_details_and_attempts(cli: Cli, shop: SampleStore) -> None:
    job_id = shop.die(error="ValueError: no such order", args='{"order": 7}')
    ran = cli("jobs", "show", text(job_id))
    for word in (text(job_id), "dead", "mail", '{"order": 7}', "ValueError: no such order", "1: failure on worker-1"):
        assert word in ran.out
    found = cli("jobs", "show", text(job_id), "--json").json
    assert conforms(found["job"], JobInfo)
    assert all(conforms(one, AttemptInfo) for one in found["attempts"])
    assert found["attempts"]


def test_job_id_can_be_given_without_hyphens_or_shortened_to_a_prefix(cli: Cli, shop: SampleStore) -> None:
    job_id = shop.add()[0]
    shop.add()
    for name in (text(job_id), text(job_id).upper(), job_id.hex(), job_id.hex()[:16]):
        assert cli("jobs", "show", name, "--json").json["job"]["id"] == text(job_id)


def test_show_fails_when_the_job_id_is_unknown_or_its_prefix_matches_several_jobs(cli: Cli, shop: SampleStore) -> None:
    first, second = shop.add(2)
    ran = cli("jobs", "show", first.hex()[:6])
    assert ran.status == 3
    assert text(second) in ran.err
    assert cli("jobs", "show", "ffff").status == 3
    assert cli("jobs", "show", "01890000-0000-7000-8000-000000000000").status == 3
    assert cli("jobs", "show", "xyz").status == 2
    assert cli("jobs", "show", "01").status == 2


def test_why_command_explains_that_a_job_is_waiting_because_its_queue_is_paused(cli: Cli, shop: SampleStore) -> None:
    job_id = shop.add(queue="email")[0]
    shop.store.pause_queue("email", "ann", "maintenance", None)
    ran = cli("jobs", "why", text(job_id))
    assert ran.status == 0
    assert "paused" in ran.out
    assert "maintenance" in ran.out
    found = cli("jobs", "why", text(job_id), "--json").json
    assert found["why"] == ran.out.splitlines()


def test_cancel_by_id_reports_previous_state_of_each_job(cli: Cli, shop: SampleStore) -> None:
    waiting, running = shop.add(queue="a")[0], shop.run(queue="b")[0].job_id
    ran = cli("jobs", "cancel", text(waiting), text(running), "--reason", "not needed", "--json")
    assert ran.status == 0
    assert [(one["done"], one["state"]) for one in ran.json["changes"]] == [(True, "ready"), (True, "running")]
    assert all(conforms(one, Change) for one in ran.json["changes"])
    assert shop.state(waiting) is State.CANCELLED
    row = shop.store.insights.job(running)
    assert row is not None
    assert row.cancel_asked == "not needed"


def test_cancelling_a_running_job_reports_that_the_job_was_only_asked_to_stop(cli: Cli, shop: SampleStore) -> None:
    waiting, running = shop.add(queue="a")[0], shop.run(queue="b")[0].job_id
    ran = cli("jobs", "cancel", text(waiting), text(running), "--grace", "7s", "--json")
    assert [one["did"] for one in ran.json["changes"]] == ["cancelled", "asked to cancel"]
    assert "cancelled 1 job; asked to cancel 1 job" in ran.err
    assert "has 7s to stop" in ran.err
    assert "to stop" not in cli("jobs", "cancel", text(shop.add(queue="c")[0])).err


def test_show_reports_that_cancellation_was_requested_even_if_no_reason_was_given(cli: Cli, shop: SampleStore) -> None:
    first, second = (claim.job_id for claim in shop.run(2))
    cli("jobs", "cancel", text(first))
    cli("jobs", "cancel", text(second), "--reason", "too slow")
    assert "cancel requested  yes, without a reason" in cli("jobs", "show", text(first)).out
    assert "cancel requested  too slow" in cli("jobs", "show", text(second)).out
    assert cli("jobs", "ls").out.count("cancel requested") == 2


def test_cancel_of_finished_job_is_refused(cli: Cli, shop: SampleStore) -> None:
    job_id = shop.succeed()
    ran = cli("jobs", "cancel", text(job_id))
    assert ran.status == 4
    assert "succeeded" in ran.out


def test_cancel_by_filter_requires_confirmation_and_supports_dry_run(cli: Cli, shop: SampleStore) -> None:
    ids = shop.add(3, queue="email")
    others = shop.add(2)
    ran = cli("jobs", "cancel", "--queue", "email")
    assert ran.status == 2
    assert "3 jobs" in ran.err
    dry = cli("jobs", "cancel", "--queue", "email", "--dry-run", "--json")
    assert dry.status == 0
    assert len(dry.json["changes"]) == 3
    assert all(shop.state(job_id) is State.READY for job_id in ids)
    assert cli("jobs", "cancel", "--queue", "email", "--yes").status == 0
    assert all(shop.state(job_id) is State.CANCELLED for job_id in ids)
    assert all(shop.state(job_id) is State.READY for job_id in others)


def test_cancel_rm_and_retry_refuse_to_run_without_a_job_id_or_a_filter(cli: Cli, shop: SampleStore) -> None:
    job_id = shop.add()[0]
    for verb in ("cancel", "rm", "retry"):
        assert cli("jobs", verb, "--yes").status == 2
        assert cli("jobs", verb, text(job_id), "--queue", "default").status == 2
    assert cli("jobs", "cancel", "--queue", "emial", "--yes").status == 3
    assert shop.state(job_id) is State.READY


def test_retry_requeues_only_dead_jobs(cli: Cli, shop: SampleStore) -> None:
    dead, done = shop.die(), shop.succeed()
    ran = cli("jobs", "retry", text(dead), text(done), "--json")
    assert ran.status == 4
    assert [one["done"] for one in ran.json["changes"]] == [True, False]
    assert shop.state(dead) is State.READY
    assert shop.state(done) is State.SUCCEEDED


def test_jobs_rm_command_refuses_to_delete_pending_and_dead_jobs(cli: Cli, shop: SampleStore) -> None:
    done, live, dead = shop.succeed(queue="a"), shop.add(queue="b")[0], shop.die(queue="c")
    ran = cli("jobs", "rm", text(done), text(live), text(dead), "--json")
    assert [one["done"] for one in ran.json["changes"]] == [True, False, False]
    assert ran.status == 4
    assert shop.state(done) is None
    assert shop.state(live) is State.READY
    assert shop.state(dead) is State.DEAD


@pytest.mark.slow
def test_secrets_in_arguments_results_and_errors_are_hidden(cli: Cli, shop: SampleStore) -> None:
    job_id = shop.succeed('{"api_key": "geheim-2"}', args='{"user": "ann", "password": "geheim-1"}')
    dead = shop.die(error="OSError: cannot open postgresql://ann:geheim-3@db/x", stack="token=geheim-4")
    for form in ((), ("--json",), ("--jsonl",)):
        for argv in (("jobs", "show", text(job_id)), ("jobs", "show", text(dead)), ("jobs", "ls"), ("dead", "ls")):
            ran = cli(*argv, *form)
            assert ran.status == 0
            assert "geheim" not in ran.out + ran.err
    assert "ann" in cli("jobs", "show", text(job_id)).out


@pytest.mark.slow
def test_control_characters_in_job_data_never_reach_the_terminal(cli: Cli, shop: SampleStore) -> None:
    evil = "boom\x1b[2J\x07\u202e\x9b1m"
    dead = shop.die(error=evil, stack=evil, args=json.dumps({"a": evil}))
    shop.report_progress(shop.run()[0], 5, evil)
    for argv in (
        ("jobs", "ls"),
        ("jobs", "show", text(dead)),
        ("dead", "ls"),
        ("dead", "show", text(dead)),
        ("leases",),
    ):
        for form in ((), ("--json",)):
            ran = cli(*argv, *form)
            assert not {"\x1b", "\x07", "\u202e", "\x9b"} & set(ran.out + ran.err)


def test_show_lists_parent_and_child_jobs(cli: Cli, shop: SampleStore) -> None:
    parent, child = shop.chain(2)

    shown = cli("jobs", "show", text(child), "--json").json
    assert all(conforms(bond, BondInfo) for bond in shown["parents"])
    assert [bond["id"] for bond in shown["parents"]] == [text(parent)]
    assert [bond["id"] for bond in cli("jobs", "show", text(parent), "--json").json["children"]] == [text(child)]
    assert text(parent) in cli("jobs", "show", text(child)).out
    assert [row[0] for row in cli("jobs", "ls", "--state", "waiting").rows] == [text(child)]
    assert "waits for 1 job" in cli("jobs", "why", text(child)).out


def test_pending_job_can_be_postponed_or_given_a_higher_priority(cli: Cli, shop: SampleStore) -> None:
    first, second = shop.add(2)
    assert cli("jobs", "snooze", text(first), "--due", "2h").status == 0
    assert shop.state(first) is State.SCHEDULED
    assert cli("jobs", "prioritize", "--queue", "default", "--to", "high", "--yes").status == 0
    assert "priority 2" in cli("jobs", "show", text(second)).out
    assert "due now" in cli("jobs", "snooze", text(first), "--due", "now").err
    assert shop.state(first) is State.READY
    assert cli("jobs", "snooze", text(first), "--due", "later").status == 2
    claim = shop.run()[0]
    assert cli("jobs", "snooze", text(claim.job_id), "--due", "now").status == 4


def test_release_command_requeues_only_running_jobs(cli: Cli, shop: SampleStore) -> None:
    running, waiting = shop.run()[0].job_id, shop.add()[0]
    assert cli("jobs", "release", text(running)).status == 0
    assert shop.state(running) is State.READY
    refused = cli("jobs", "release", text(waiting))
    assert (refused.status, "not running" in refused.out) == (4, True)


@pytest.mark.parametrize("command", ["dead retry", "jobs retry", "bulk start retry"])
@pytest.mark.parametrize("flags", [[], ["--dependents"]])
def test_retry_restores_dependents_or_counts_them(cli: Cli, shop: SampleStore, command: str, flags: list[str]) -> None:
    shop.die()
    with App(shop.url) as app:
        (letter,) = app.dead.list()
        child = app.enqueue_by_name("ship", {}, after=letter.id)
        ran = cli(*command.split(), str(letter.id), "--yes", *flags)
        assert child.state == ("waiting" if flags else "cancelled")
        if not flags:
            assert "dependents restored" in cli("dead", "retry", letter.id.hex[-12:], "--dependents").out
            assert child.state == "waiting"
    assert ("leaves 1 dependent job cancelled" in ran.err) is not bool(flags)


def test_named_app_is_tried_even_with_a_url_but_need_not_load(cli: Cli, shop: SampleStore) -> None:
    shop.add(task="shop.charge")

    ran = cli("jobs", "ls", "--task", "charge", "-A", "no_such_module", "--url", shop.url)

    assert "the App no_such_module could not be loaded" in ran.err
    assert "shop.charge" in ran.out
