"""`relet workers`, `leases`, `recover` and `status` show workers, their running jobs, and problems that need an
operator.
"""

from __future__ import annotations

from relet import State
from relet.records.status import Status
from relet.records.workers import LeaseInfo, RecoveredWorker, WorkerInfo
from relet.store.port.values import SessionStats
from tests.cli.conftest import Cli, SampleStore, text
from tests.cli.schema_check import conforms
from tests.support.units import SECOND


def lapse(shop: SampleStore) -> bytes:
    """Create a worker whose lease expired while it held a job, and return the job's id."""
    shop.session = shop.open_session("gone", lease_us=0)
    shop.store.renew(shop.session, 60_000_000, _beat())
    job_id = shop.run(queue="lost")[0].job_id
    shop.store.renew(shop.session, 0, _beat())
    return job_id


def _beat() -> SessionStats:
    return SessionStats(turned_at=1)


def test_workers_ls_shows_state_and_load(cli: Cli, shop: SampleStore) -> None:
    shop.run(2)
    found = cli("workers", "ls", "--json").json["workers"]
    assert all(conforms(one, WorkerInfo) for one in found)
    assert [(one["worker"], one["state"], one["running"], one["slots"]) for one in found] == [
        ("worker-1", "live", 2, 4)
    ]
    assert cli("workers", "ls").rows[0][0] == "worker-1"


def test_worker_to_drain_or_stop_can_be_given_by_its_name_or_by_an_id_prefix(cli: Cli, shop: SampleStore) -> None:
    assert cli("workers", "drain", "worker-1").status == 0
    assert shop.store.poll_session(shop.session).verb == "drain"
    assert cli("workers", "stop", shop.session.hex()[:8]).status == 0
    assert shop.store.poll_session(shop.session).verb == "stop"
    ran = cli("workers", "drain", "worker-2")
    assert ran.status == 3
    assert "Did you mean worker-1?" in ran.err
    assert cli("workers", "drain").status == 2


def test_draining_all_workers_prints_a_notice_when_none_is_running(cli: Cli, shop: SampleStore) -> None:
    assert "asked 1 worker to drain" in cli("workers", "drain", "--all").err
    shop.store.end_session(shop.session, "test")
    ran = cli("workers", "drain", "--all")
    assert (ran.status, ran.err) == (0, "no worker is running, so there is none to drain\n")
    assert cli("workers", "stop", "--all", "--json").json == {"workers": []}


def test_leases_command_lists_the_running_jobs_with_their_progress(cli: Cli, shop: SampleStore) -> None:
    claim = shop.run()[0]
    shop.report_progress(claim, 30, "authorising")
    found = cli("leases", "--json").json["leases"]
    assert all(conforms(one, LeaseInfo) for one in found)
    assert [(one["id"], one["expired"], one["percent"]) for one in found] == [(text(claim.job_id), False, 30.0)]
    assert "30 % authorising" in cli("leases").out


def test_recover_requeues_jobs_of_worker_with_expired_lease(cli: Cli, shop: SampleStore) -> None:
    job_id = lapse(shop)
    assert [one["worker"] for one in cli("recover", "--dry-run", "--json").json["workers"]] == ["gone"]
    assert shop.state(job_id) is State.RUNNING
    found = cli("recover", "--json").json["reclaimed"]
    assert all(conforms(one, RecoveredWorker) for one in found)
    assert [(one["worker"], one["returned"]) for one in found] == [("gone", 1)]
    assert shop.state(job_id) is State.READY
    assert "nothing to do" in cli("recover").err


def test_status_json_matches_documented_schema(cli: Cli, shop: SampleStore) -> None:
    shop.run()
    shop.die()
    found = cli("status", "--json").json
    assert conforms(found, Status)
    assert found["counts"]["running"] == 1
    assert found["counts"]["dead"] == 1


def test_status_lists_problems_with_commands_to_fix_them(cli: Cli, shop: SampleStore) -> None:
    lapse(shop)
    shop.add(1, queue="reports")
    shop.store.pause_queue("reports", "ann", "", None)
    told = {one["what"]: one["next"] for one in cli("status", "--json").json["problems"]}
    assert told["queue reports is paused by ann (1 job waits)"] == "relet queues resume reports"
    assert told["the lease of worker gone has lapsed, which held 1 job"] == "relet recover"


def test_status_reports_an_indefinitely_paused_queue_as_critical(cli: Cli, shop: SampleStore) -> None:
    shop.add(1, queue="reports")
    shop.store.pause_queue("reports", "ann", "", shop.store.now() + 600 * SECOND)
    status = cli("status")
    assert "info      queue reports is paused" in status.out
    assert "by ann, resumes in" in status.out
    (told,) = [one for one in cli("doctor", "--json").json["findings"] if one["found"].startswith("queue reports")]
    assert (told["level"], told["next"]) == ("note", "relet queues resume reports")
    assert told["found"].startswith("queue reports is paused by ann (1 job waits), and resumes in ")
    shop.store.pause_queue("reports", "ann", "", None)
    assert "critical  queue reports is paused" in cli("status").out


def test_status_reports_queue_without_worker(cli: Cli, shop: SampleStore) -> None:
    shop.store.end_session(shop.session, "drained")
    shop.open_session("other", queues=("other",))
    shop.add(3, queue="email")
    told = {one["what"]: one["next"] for one in cli("status", "--json").json["problems"]}
    assert told == {"no worker is running for queue email (3 jobs wait)": "relet worker -q email"}


def test_status_text_shows_jobs_queues_workers_and_problems(cli: Cli, shop: SampleStore) -> None:
    shop.add(3, queue="email")
    ran = cli("status")
    assert ran.status == 0
    for word in ("3 ready", "email", "worker-1", "nothing needs attention"):
        assert word in ran.out


def test_status_lists_a_planned_pause_without_asking_for_attention(cli: Cli, shop: SampleStore) -> None:
    shop.add(3, queue="email")
    shop.store.pause_queue("email", "ann", "migration", None)
    assert "nothing needs attention\ninfo" in cli("status").out
    shop.add(1, queue="other")
    shop.store.pause_queue("other", "ann", "", None)
    assert "nothing needs attention" not in cli("status").out


def test_promote_command_makes_a_standby_the_successor_of_the_active_worker(cli: Cli, shop: SampleStore) -> None:
    from relet.store.port.values import SessionInfo

    first, second = shop.ids.session(), shop.ids.session()
    for session, name in ((first, "blue"), (second, "green")):
        shop.store.open_session(SessionInfo(session, name, "h", 1, (), ("mail",), seat="mail"), 60_000_000)
    shop.store.take_seat("mail", first)
    found = {
        row["worker"]: (row["state"], row["seat_holder"]) for row in cli("workers", "ls", "--json").json["workers"]
    }
    assert (found["blue"], found["green"]) == (("live", "blue"), ("standby", "blue"))
    assert "blue has the seat mail; green would take over" in cli("doctor").out
    assert cli("workers", "promote", "blue").status == 4
    ran = cli("workers", "promote", "green")
    assert (ran.status, "blue finishes its running jobs" in ran.err) == (0, True)
    assert shop.store.seat("mail").heir == second


def test_leases_command_with_the_expired_flag_lists_only_expired_leases(cli: Cli, shop: SampleStore) -> None:
    shop.run()
    assert "no lapsed lease" in cli("leases", "--expired").err
    lost = lapse(shop)
    lapse(shop)
    assert "relet recover" in cli("leases").err
    (row,) = cli("leases", "--expired", "--limit", "1").rows
    assert (row[0], row[-1]) == (text(lost), "lapsed")


def test_draining_all_workers_skips_a_worker_whose_lease_has_expired(cli: Cli, shop: SampleStore) -> None:
    lapse(shop)
    assert cli("workers", "drain", "gone").status == 3
    ran = cli("workers", "drain", "--all")
    assert (ran.status, [row[0] for row in ran.rows]) == (0, ["worker-1"])


def test_workers_that_have_exited_are_listed_only_on_request(cli: Cli, shop: SampleStore) -> None:
    shop.store.end_session(shop.open_session("exited"), "drained")
    assert {row[0] for row in cli("workers", "ls").rows} == {"worker-1"}
    assert {row[0] for row in cli("workers", "ls", "--ended", "1h").rows} == {"worker-1", "exited"}
