"""`relet queues` lists, pauses, resumes, drains, limits and purges queues."""

from __future__ import annotations

import psycopg
import pytest

from relet import App, State
from relet.job.job import Options
from relet.records import QueueInfo, ShareInfo
from relet.records.workers import WorkerInfo
from tests.cli.conftest import Cli, SampleStore
from tests.cli.schema_check import conforms
from tests.support.units import SECOND


def test_ls_counts_jobs_in_each_queue(cli: Cli, shop: SampleStore) -> None:
    shop.add(3, queue="email")
    shop.add(1, queue="email", delay_us=60 * SECOND)
    shop.die(queue="reports")
    found = {one["name"]: one for one in cli("queues", "ls", "--json").json["queues"]}
    assert all(conforms(one, QueueInfo) for one in found.values())
    assert (found["email"]["ready"], found["email"]["scheduled"]) == (3, 1)
    assert found["reports"]["dead"] == 1
    assert {row[0] for row in cli("queues", "ls").rows} == {"email", "reports"}


def test_queue_can_be_paused_with_a_reason_and_then_resumed(cli: Cli, shop: SampleStore) -> None:
    shop.add(queue="email")
    paused = cli("queues", "pause", "email", "--reason", "maintenance", "--for", "5m", "--json").json["queues"][0]
    assert (paused["state"], paused["pause_reason"]) == ("paused", "maintenance")
    assert paused["paused_until"]
    assert cli("queues", "resume", "email", "--json").json["queues"][0]["state"] == "open"
    again = cli("queues", "resume", "email")
    assert again.status == 0
    assert "neither" in again.err
    assert "nothing to resume" in again.err


def test_pausing_a_queue_that_was_never_used_succeeds_but_warns_of_a_possible_typo(cli: Cli, shop: SampleStore) -> None:
    shop.add(queue="email")
    shop.open_session("worker-2", queues=("reports", "*"))
    ran = cli("queues", "pause", "emial")
    assert ran.status == 0
    assert "queue emial has no live job, and no worker names it; did you mean email?" in ran.err
    assert "relet queues resume emial" in ran.err
    limited = cli("queues", "limit", "emale", "--concurrency", "3")
    assert "did you mean email? To undo this: relet queues unlimit emale" in limited.err
    assert cli("queues", "unlimit", "remail").err.rstrip().endswith("did you mean email?")
    assert "relet queues resume emial" in ran.err
    far = cli("queues", "pause", "nope")
    assert "queue nope has no live job" in far.err
    assert "did you mean" not in far.err
    for known in ("email", "reports", "nope"):  # These have jobs, a worker, and an earlier pause, respectively.
        assert "no live job" not in cli("queues", "pause", known).err


def test_each_queue_action_prints_one_line_summary(cli: Cli, shop: SampleStore) -> None:
    shop.add(2, queue="email")
    for argv, said in (
        (("pause", "email"), "paused 1 queue"),
        (("resume", "email"), "resumed 1 queue"),
        (("drain", "email"), "draining 1 queue"),
        (("purge", "email", "--yes"), "purged 2 jobs"),
    ):
        ran = cli("queues", *argv)
        assert (ran.status, ran.err.splitlines()) == (0, [said])
        assert cli("queues", *argv, "--quiet").err == ""


def test_drain_closes_the_queue_for_new_jobs(cli: Cli, shop: SampleStore) -> None:
    shop.add(queue="email")
    assert cli("queues", "drain", "email", "--json").json["queues"][0]["state"] == "closed"


def test_purge_cancels_the_pending_jobs_of_a_queue_and_reports_how_many(cli: Cli, shop: SampleStore) -> None:
    running = shop.run(queue="email")[0].job_id
    ids = [*shop.add(3, queue="email"), *shop.add(1, queue="email", delay_us=60 * SECOND)]
    refused = cli("queues", "purge", "email")
    assert refused.status == 2
    assert "4 jobs of email" in refused.err
    assert cli("queues", "purge", "email", "--dry-run").status == 0
    dry = cli("queues", "purge", "email", "--dry-run", "--json").json
    assert (dry["dry_run"], dry["purged"], dry["queues"][0]["ready"]) == (True, 0, 3)
    assert shop.state(ids[0]) is State.READY
    assert cli("queues", "purge", "email", "--yes", "--json").json["purged"] == 4
    assert {shop.state(job_id) for job_id in ids} == {State.CANCELLED}
    assert shop.state(running) is State.RUNNING


def test_dry_run_of_a_purge_shows_every_kind_of_job_that_it_counts(cli: Cli, shop: SampleStore) -> None:
    shop.add(3, queue="email", options=Options(order="ann"))
    shop.add(4, queue="email", delay_us=60 * SECOND)
    ran = cli("queues", "purge", "email", "--dry-run")
    assert "7 jobs of email" in ran.err
    titles, cells = (line.lower().split() for line in ran.out.splitlines())
    row = dict(zip(titles, cells, strict=False))  # The last column, "limit", is empty.
    assert (row["ready"], row["scheduled"], row["waiting"]) == ("1", "4", "2")


def test_purging_or_resuming_an_unknown_queue_fails_and_suggests_a_similar_name(cli: Cli, shop: SampleStore) -> None:
    shop.add(queue="email")
    for verb in ("purge", "resume"):
        ran = cli("queues", verb, "emial")
        assert ran.status == 3
        assert "Did you mean email?" in ran.err


def test_invalid_queue_name_is_rejected(cli: Cli, shop: SampleStore) -> None:
    assert cli("queues", "pause", "a\x1bb").status == 2
    assert cli("queues", "pause", "*").status == 2


def test_queue_actions_support_json_output(cli: Cli, shop: SampleStore) -> None:
    shop.add(2, queue="email")
    for verb in ("pause", "resume", "drain", "purge"):
        ran = cli("queues", verb, "email", "--json", *(["--yes"] if verb == "purge" else []))
        assert [conforms(one, QueueInfo) for one in ran.json["queues"]] == [True]
    assert [conforms(one, WorkerInfo) for one in cli("workers", "drain", "--all", "--json").json["workers"]] == [True]


def test_concurrency_and_rate_limits_of_a_queue_can_be_set_shown_changed_and_removed(
    cli: Cli, shop: SampleStore
) -> None:
    shop.add(3, queue="lead")
    first = cli("queues", "limit", "lead", "--concurrency", "5", "--rate", "50/min", "--json").json["queues"][0]
    assert conforms(first, QueueInfo)
    assert (first["limit"], first["limit_use"]) == ("5 at once, 50/min", "0 of 5 at once, 0 of 50/min")
    assert first["limited_by"]
    again = cli("queues", "limit", "lead", "--rate", "none", "--per-worker", "2", "--json").json["queues"][0]
    assert again["limit"] == "5 at once, 2 per worker", "what is not given stays as it is"
    shown = cli("queues", "limit", "lead", "--json").json["queues"][0]
    assert shown["limit"] == "5 at once, 2 per worker"
    assert "0 of 5 at once" in cli("queues", "ls").out
    assert cli("queues", "unlimit", "lead", "--json").json["queues"][0]["limit"] is None
    assert "reset the limits of 1 queue" in cli("queues", "unlimit", "lead", "--forget").err


def test_invalid_concurrency_or_rate_limit_is_rejected(cli: Cli) -> None:
    for flags in (("--concurrency", "many"), ("--concurrency", "0"), ("--rate", "fast"), ("--per-worker", "-1")):
        ran = cli("queues", "limit", "lead", *flags)
        assert ran.status == 2, flags
    assert cli("queues", "ls").rows == []


def test_tenant_weights_of_a_queue_can_be_set_listed_and_removed(cli: Cli, shop: SampleStore) -> None:
    assert "no tenants" in cli("queues", "shares", "email").err
    shop.add(3, queue="email", options=Options(fair="acme"))
    shop.add(1, queue="email")
    ran = cli("queues", "share", "email", "acme", "3", "--json")
    assert [(one["tenant"], one["weight"], one["ready"]) for one in ran.json["shares"]] == [("acme", 3, 3)]
    found = cli("queues", "shares", "email", "--json").json["shares"]
    assert all(conforms(one, ShareInfo) for one in found)
    assert [(one["tenant"], one["weight"], one["ready"]) for one in found] == [("acme", 3, 3), ("", 1, 1)]
    assert cli("queues", "shares", "email").rows[1][:3] == ["(none)", "1", "1"]
    assert "tenant acme of queue email has weight 1" in cli("queues", "unshare", "email", "acme").err
    again = cli("queues", "unshare", "email", "acme")
    assert (again.status, "no weight of its own" in again.err) == (3, True)
    slip = cli("queues", "share", "emial", "acme", "3").err
    assert "did you mean email? To undo this: relet queues unshare emial acme" in slip


def test_tenant_weight_that_is_not_a_number_from_1_to_1000_is_rejected(cli: Cli, shop: SampleStore) -> None:
    for weight in ("0", "1001", "much"):
        ran = cli("queues", "share", "email", "acme", weight)
        assert (ran.status, "1 to 1,000" in ran.err) == (2, True)


def test_purge_reports_the_locked_jobs_that_it_skips(
    cli: Cli, kept_pg_url: str, caplog: pytest.LogCaptureFixture
) -> None:
    with App(kept_pg_url) as app, psycopg.connect(kept_pg_url) as request:

        @app.task(name="index", unique="{shop}", rerun=True)
        def index(shop: int) -> None: ...

        ready = index.enqueue(1)
        index.options(delay="1h").enqueue(2)
        index.options(after=[ready]).enqueue(3)
        index.enqueue(4)
        app.enqueue_many([index.call(shop) for shop in (1, 2, 3)], tx=request)

        answer = cli("queues", "purge", "default", "--yes", "--json", "--url", kept_pg_url).json
        assert (answer["purged"], answer["skipped"]) == (1, 3)
        assert app.queues["default"].purge() == 0
        assert "skips 3 jobs that another transaction has locked" in caplog.text
