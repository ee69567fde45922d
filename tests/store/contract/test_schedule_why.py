"""The store gathers facts that explain why a schedule does not run, and which schedule created a job."""

from uuid import UUID

from relet.job.job import Fired, Options
from relet.job.outcome import Ended
from relet.rules.limits.breaker import BreakerRule, queue_breaker
from relet.rules.monitoring.run_conditions import Pause
from relet.rules.schedules.schedule import Mode
from relet.rules.why.jobs import explain
from relet.rules.why.schedule import LastFiring, ScheduleDependency, ScheduleSituation, explain_schedule
from relet.store.port.store import Store
from tests.store.beds import BEGINNING, Bed
from tests.store.contract.test_schedules import MINUTE, declare, fire, manual_worker, run, schedule


def situation(store: Store, name: str = "report") -> ScheduleSituation:
    found = store.insights.why_schedule(name)
    assert found is not None
    return found


def test_explanation_of_an_unknown_schedule_is_none(store: Store) -> None:
    assert store.insights.why_schedule("report") is None


def test_explanation_of_a_schedule_lists_its_dependencies_its_workers_and_who_paused_it(store: Store, bed: Bed) -> None:
    manual_worker(store, name="w1", queues=("r", "f"))
    declare(store, schedule("fetch", mode=Mode.TRIGGERED, queue="f"), schedule(depends_on=("fetch", "gone"), queue="r"))
    store.pause_schedule("fetch", "ann", "night")
    fire(store)
    found = situation(store)
    assert (found.now, found.progress.pending_at) == (store.now(), BEGINNING)
    assert found.needed == (ScheduleDependency("fetch", "paused"), ScheduleDependency("gone", ""))
    assert [(each.name, each.tasks) for each in found.workers] == [("w1", frozenset({"t"}))]
    assert (found.live, found.last, found.disabled) == ((), None, None)
    assert situation(store, "fetch").paused == Pause(BEGINNING, "ann", "night")
    assert "waits for fetch (paused), gone (not in the store" in explain_schedule(found)[0]


def test_explanation_of_a_schedule_shows_its_last_skipped_run_and_why_it_was_disabled(store: Store, bed: Bed) -> None:
    declare(store, schedule(max_failures=1))
    (firing,) = fire(store).fired
    bed.advance(MINUTE)
    fire(store)
    found = situation(store)
    assert found.live == ((firing.job_id, "ready"),)
    assert found.last == LastFiring(BEGINNING + MINUTE, None, "the previous run had not finished", None)
    store.close_queue("default", "ann", "moving")
    run(store, manual_worker(store), Ended.FAILURE)
    found = situation(store)
    assert found.disabled is not None
    assert (found.disabled.by, found.failures, found.queue_closed is not None) == ("relet", 1, True)
    assert found.error


def test_explanation_of_a_schedule_mentions_the_open_circuit_breaker_of_its_queue(store: Store) -> None:
    declare(store, schedule())
    store.declare_breakers({queue_breaker("default"): BreakerRule()}, "code")
    assert store.open_breaker(queue_breaker("default"), "ann", "down") is not None
    assert any("Breaker queue:default is open by ann" in sentence for sentence in explain_schedule(situation(store)))


def test_explanation_of_a_job_names_the_schedule_that_created_it(store: Store, bed: Bed) -> None:
    declare(store, schedule())
    (firing,) = fire(store).fired
    job = store.insights.why(firing.job_id)
    assert job is not None
    assert job.fire == Fired("report", BEGINNING, None, 0, "due")
    assert explain(job)[-1].startswith("Schedule report created it for its due time")


def test_explanation_of_a_schedule_names_the_job_that_blocks_its_run(store: Store) -> None:
    apart = Options(gates=(("block:report|sweep", "", 1),))
    declare(store, schedule("sweep", options=apart), schedule("report", options=apart))
    fired = {firing.schedule: firing.job_id for firing in fire(store).fired}
    waits, holds = ("report", "sweep") if situation(store).lines else ("sweep", "report")
    (sentence,) = [each for each in explain_schedule(situation(store, waits)) if each.startswith("Run")]
    assert sentence.startswith(f"Run {UUID(bytes=fired[waits])}: It waits because report and sweep never run together")
    assert str(UUID(bytes=fired[holds])) in sentence
    assert situation(store, holds).lines == ()
