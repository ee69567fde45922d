"""`relet doctor --checklist` runs the daily, weekly and monthly checks."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from relet.clock import ManualClock
from relet.operations.doctor.checklists import (
    CHECKLISTS,
    check_backups,
    check_costs,
    check_dead_letter_trend,
    check_failure_rates,
    check_health,
    check_rate_limits,
    check_recurring_causes,
    check_restarts,
    check_shutdowns,
    check_unresolved_dead_letters,
    check_uptime,
)
from relet.operations.doctor.examine import read_doctor_input
from relet.records.status import Finding
from relet.rules.limits.limits import rule_of
from relet.rules.monitoring.health import Rules
from relet.rules.monitoring.run_stats import COLUMNS, RunResult, counter_index
from relet.settings import Settings
from relet.store.open import open_store
from relet.store.port.metrics import PendingStats
from relet.store.port.values import JobUpdates, JobUsage
from tests.cli.admin.test_doctor import doctor_input, levels
from tests.cli.conftest import Cli, SampleStore
from tests.cli.schema_check import conforms
from tests.store.helpers import Worker, put_new
from tests.support.units import DAY, HOUR


def count(shop: SampleStore, queue: str = "default", **came: int) -> None:
    """Add run statistics for a queue. Each keyword argument gives the number of runs with that result."""
    row = [0] * len(COLUMNS)
    for name, number in came.items():
        row[counter_index(RunResult(name))] = number
    shop.store.add_run_stats(PendingStats({(queue, "mail"): row}, {}))


@pytest.mark.parametrize("name", CHECKLISTS)
def test_each_doctor_checklist_runs_all_its_checks_and_suggests_fixes(cli: Cli, shop: SampleStore, name: str) -> None:
    ran = cli("doctor", "--checklist", name, "--json")
    assert ran.status in (0, 6)
    assert len({finding["check"] for finding in ran.json["findings"]}) == len(CHECKLISTS[name])
    for finding in ran.json["findings"]:
        assert conforms(finding, Finding)
        assert finding["next"] or finding["level"] in ("ok", "note")


def test_daily_check_reports_a_queue_in_which_too_many_runs_fail(shop: SampleStore) -> None:
    shop.store.evaluate_health(Rules())
    count(shop, "mail", succeeded=990, failed=10)
    count(shop, "reports", succeeded=2, failed=2)
    shop.store.evaluate_health(Rules())
    assert levels(check_failure_rates(doctor_input(shop))) == {"failures": "ok"}
    count(shop, "mail", failed=100)
    shop.store.evaluate_health(Rules())
    [finding] = check_failure_rates(doctor_input(shop))
    assert (finding.level, finding.problem) == ("warning", "queue_failing:mail")


def test_checklists_word_a_problem_as_the_status_does(cli: Cli, shop: SampleStore) -> None:
    shop.die("OSError: no route")
    problems = {
        problem["key"]: (problem["what"], problem["next"]) for problem in cli("status", "--json").json["problems"]
    }
    findings = cli("doctor", "--checklist", "daily", "--json").json["findings"]
    shown = {finding["problem"]: (finding["found"], finding["next"]) for finding in findings if finding["problem"]}
    assert len(shown) == 2
    assert shown.items() <= problems.items()


def test_daily_check_groups_dead_letters_that_have_similar_errors(shop: SampleStore) -> None:
    assert levels(check_unresolved_dead_letters(doctor_input(shop))) == {"dead letters": "ok"}
    for number in range(3):
        shop.die(f"ValueError: order {number} is gone")
    shop.die("OSError: no route")
    [finding] = check_unresolved_dead_letters(doctor_input(shop))
    assert (finding.level, finding.found) == ("warning", "4 dead letters to review")
    causes = [finding.found for finding in check_failure_rates(doctor_input(shop))]
    assert causes == [
        "3 jobs of mail failed permanently: ValueError: order 2 is gone",
        "1 job of mail failed permanently: OSError: no route",
    ]
    [finding] = check_recurring_causes(doctor_input(shop))
    assert (finding.check, finding.level, finding.found) == ("patterns", "warning", causes[0])
    assert levels(check_recurring_causes(doctor_input(shop, 8 * DAY))) == {"patterns": "ok"}


def test_daily_health_check_fails_without_active_worker(shop: SampleStore) -> None:
    assert levels(check_health(doctor_input(shop))) == {"health": "bad"}


def test_weekly_check_distinguishes_worker_crashes_from_shutdowns(shop: SampleStore) -> None:
    shop.open_session("worker-2")
    assert levels(check_restarts(doctor_input(shop))) == {"restarts": "note"}  # No worker has been restarted yet.
    assert levels(check_shutdowns(doctor_input(shop))) == {"shutdowns": "note"}
    shop.store.end_session(shop.open_session("a"), "drained")
    shop.store.end_session(shop.open_session("b"), "its process 7 is gone: killed by SIGKILL")
    [finding] = check_restarts(doctor_input(shop))
    assert (finding.level, "killed by SIGKILL; 2 running now" in finding.found) == ("ok", True)
    assert levels(check_shutdowns(doctor_input(shop))) == {"shutdowns": "ok"}
    shop.store.end_session(shop.open_session("c"), "stopped")
    assert levels(check_shutdowns(doctor_input(shop))) == {"shutdowns": "warning"}


def test_weekly_check_fails_if_jobs_wait_without_a_worker(shop: SampleStore) -> None:
    shop.add()
    for session in shop.store.insights.sessions():
        shop.store.end_session(session.id, "drained")
    [finding] = check_restarts(doctor_input(shop, HOUR))
    assert (finding.check, finding.level, finding.problem) == ("restarts", "bad", "no_worker")


def test_monthly_check_warns_about_increase_in_dead_letters(shop: SampleStore) -> None:
    count(shop, dead=10)
    assert levels(check_dead_letter_trend(doctor_input(shop))) == {"trend": "warning"}
    # By then they count for the previous period.
    assert levels(check_dead_letter_trend(doctor_input(shop, 20 * DAY))) == {"trend": "ok"}


def test_monthly_check_warns_when_a_queue_uses_all_of_its_rate_limit(shop: SampleStore) -> None:
    assert levels(check_rate_limits(doctor_input(shop))) == {"rates": "ok"}
    shop.store.limit_queue("mail", rule_of(rate="100/h"), "ann")
    count(shop, "mail", succeeded=10)
    assert levels(check_rate_limits(doctor_input(shop))) == {"rates": "note"}
    count(shop, "mail", succeeded=90)
    [finding] = check_rate_limits(doctor_input(shop))
    assert finding.level == "warning"
    assert finding.found.startswith("queue mail used 100 % of its rate, 100/h")


def test_monthly_check_warns_about_missing_or_old_backup(cli: Cli, shop: SampleStore, tmp_path: Path) -> None:
    assert levels(check_backups(doctor_input(shop))) == {"copies": "warning"}
    assert cli("backup", str(tmp_path / "copies")).status == 0
    assert levels(check_backups(doctor_input(shop, HOUR))) == {"copies": "ok"}
    assert levels(check_backups(doctor_input(shop, 31 * DAY))) == {"copies": "warning"}


@pytest.mark.slow
def test_weekly_check_warns_about_rising_costs(tmp_path: Path) -> None:
    clock = ManualClock()
    with closing(open_store(f"sqlite:///{tmp_path}/costs.db", clock)) as store:

        def found(dollars: str) -> dict[str, str]:
            put_new(store, "t")
            worker = Worker(store)
            claim = worker.take()
            worker.turn(
                updates=JobUpdates(usage=[JobUsage(claim.job_id, claim.epoch, 0, "cost", dollars, "USD", None)])
            )
            return levels(check_costs(read_doctor_input(store, Settings.load({"url": store.url}, env={}), clock)))

        assert found("10") == {"costs": "ok"}
        clock.advance(7 * DAY)
        assert found("14") == {"costs": "ok"}
        assert found("2") == {"costs": "warning"}


def test_monthly_check_warns_about_missed_uptime_objective(tmp_path: Path) -> None:
    clock = ManualClock()
    with closing(open_store(f"sqlite:///{tmp_path}/uptime.db", clock)) as store:
        put_new(store, "t")

        def found() -> dict[str, str]:
            store.record_depths(0)
            store.evaluate_health(Rules())
            return levels(check_uptime(read_doctor_input(store, Settings.load({"url": store.url}, env={}), clock)))

        assert found() == {"uptime": "ok"}
        clock.advance(HOUR)  # The objective allows 43 minutes of downtime.
        assert found() == {"uptime": "warning"}


def test_daily_health_check_reports_a_queue_whose_jobs_keep_failing(shop: SampleStore) -> None:
    shop.store.evaluate_health(Rules())
    assert [finding.level for finding in check_health(doctor_input(shop))] == ["ok"]
    count(shop, "sms", failed=9)
    shop.store.evaluate_health(Rules())
    findings = list(check_health(doctor_input(shop)))
    assert {finding.level for finding in findings} == {"bad"}
    assert any(finding.found.startswith("sms: ") for finding in findings)


def test_monthly_check_does_not_warn_about_a_queue_that_uses_half_of_its_rate_limit(shop: SampleStore) -> None:
    """Queues without a rate limit are ignored."""
    shop.add(queue="unlimited")
    shop.store.limit_queue("reports", rule_of(1), "ann")
    shop.store.limit_queue("mail", rule_of(rate="100/h"), "ann")
    count(shop, "mail", succeeded=50)
    assert [finding.level for finding in check_rate_limits(doctor_input(shop))] == ["ok"]


def test_warning_fails_a_checklist_only_with_strict(cli: Cli, shop: SampleStore) -> None:
    count(shop, dead=10)
    assert cli("doctor", "--checklist", "monthly").status == 0
    assert cli("doctor", "--checklist", "monthly", "--strict").status == 6
