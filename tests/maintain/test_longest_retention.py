"""No worker deletes history that another one was told to keep."""

import pytest

from relet import App
from relet.errors import NotFound, Refused
from relet.maintain import admin, flows, notifications
from relet.maintain.prune import Prune, PruneAccessRecords
from relet.rules.retention import Retention, WorkerRetention, in_force
from relet.runtime.clock import id_at
from relet.store.port.values import SessionInfo
from tests.maintain.rig import Rig
from tests.store.helpers import IDS, Worker, put_new
from tests.support.units import DAY, HOUR, MINUTE
from tests.support.waiting import until

WEEK = 7 * DAY
LONG = Retention(90 * DAY, 90 * DAY, 90 * DAY)
SHORT = Retention(WEEK, WEEK, WEEK)


def start(rig: Rig, kept: Retention, *queues: str, tasks: tuple[str, ...] = ("t",)) -> bytes:
    rig.bed.advance(MINUTE)
    info = SessionInfo(IDS.session(), "w", "test", 1, queues, tasks, retention=kept)
    rig.store.open_session(info, 1000 * DAY)
    return info.id


def stop(rig: Rig, session_id: bytes) -> None:
    rig.bed.advance(MINUTE)
    rig.store.end_session(session_id, "drained")


def prune(rig: Rig, keep_us: int = WEEK) -> None:
    task = Prune(keep_us, keep_us)
    assert any(task.run(rig.store) is None for _ in range(50))


@pytest.mark.parametrize("is_running", [True, False])
def test_old_jobs_stay_for_the_longest_period_also_if_that_worker_has_exited(rig: Rig, is_running: bool):
    billing = start(rig, LONG, "billing")
    rig.store.cancel(put_new(rig.store), "", "ann", 0)
    if not is_running:
        stop(rig, billing)
    start(rig, SHORT, "mail")

    rig.bed.advance(89 * DAY)
    prune(rig)
    prune(rig)
    assert rig.count("job") == 1
    rig.bed.advance(5 * DAY)
    prune(rig)
    assert rig.count("job") == 0


@pytest.mark.parametrize("is_rolling", [True, False])
def test_period_lapses_when_a_worker_for_the_same_queues_replaces_it(rig: Rig, is_rolling: bool):
    old = start(rig, LONG, "billing", "mail")
    rig.bed.advance(30 * DAY)
    if is_rolling:
        start(rig, SHORT, "mail", "billing")
        assert rig.store.longest_retention() == LONG
    stop(rig, old)
    if not is_rolling:
        assert rig.store.longest_retention() == LONG
        start(rig, SHORT, "mail", "billing")

    assert rig.store.longest_retention() == SHORT
    prune(rig)
    assert [row.retention for row in rig.store.recorded_retention()] == [SHORT]


@pytest.mark.parametrize("peer_is_older", [True, False])
def test_peer_that_has_long_served_the_same_queues_does_not_replace_a_worker_in_a_deploy(rig: Rig, peer_is_older: bool):
    first, second = (start(rig, kept, "billing") for kept in ((SHORT, LONG) if peer_is_older else (LONG, SHORT)))
    rig.bed.advance(2 * HOUR)
    stop(rig, second if peer_is_older else first)
    assert rig.store.longest_retention() == LONG


@pytest.mark.parametrize(("tasks", "kept"), [(("mail",), LONG), (("bill", "new"), SHORT)])
def test_worker_for_all_queues_is_replaced_only_by_its_own_application(
    rig: Rig, tasks: tuple[str, ...], kept: Retention
):
    stop(rig, start(rig, LONG, tasks=("bill", "old")))
    start(rig, SHORT, tasks=tasks)
    assert rig.store.longest_retention() == kept


@pytest.mark.parametrize(("old_is_burst", "kept_us"), [(False, 90 * DAY), (True, WEEK)])
def test_burst_worker_replaces_only_another_one(rig: Rig, old_is_burst: bool, kept_us: int):
    stop(rig, start(rig, Retention(90 * DAY, is_burst=old_is_burst), "billing"))
    start(rig, Retention(WEEK, is_burst=True), "billing")
    assert rig.store.longest_retention().finished_us == kept_us


def test_each_remembered_period_lapses_when_its_worker_has_been_gone_for_that_long(rig: Rig):
    stop(rig, start(rig, Retention(WEEK, 30 * DAY, 90 * DAY), "host-1"))
    rig.bed.advance(8 * DAY)
    prune(rig, HOUR)
    assert rig.store.longest_retention() == Retention(0, 30 * DAY, 90 * DAY)
    rig.bed.advance(90 * DAY)
    prune(rig, HOUR)
    assert rig.count("session") == 0


def test_remembered_period_never_shortens_retention(rig: Rig):
    stop(rig, start(rig, Retention(30 * DAY), "billing"))
    rig.store.cancel(put_new(rig.store), "", "ann", 0)
    rig.bed.advance(20 * DAY)
    start(rig, Retention(HOUR), "mail")
    rig.bed.advance(20 * DAY)
    prune(rig, 60 * DAY)
    assert rig.count("job") == 1


@pytest.mark.parametrize(
    ("task", "method", "asked"),
    [
        (lambda: Prune(DAY, DAY), "prune", (10 * DAY, 20 * DAY)),
        (lambda: flows.SweepFlows(DAY), "has_old_events", (10 * DAY,)),
        (lambda: admin.PruneAdminRecords(DAY), "prune_admin", (10 * DAY,)),
        (lambda: notifications.PruneDeliveries(DAY), "prune_deliveries", (10 * DAY,)),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_all_tasks_that_delete_history_use_the_longest_period(rig: Rig, monkeypatch, task, method: str, asked):
    start(rig, Retention(10 * DAY, 20 * DAY, 30 * DAY), "billing")
    calls, real = [], getattr(rig.store, method)
    monkeypatch.setattr(rig.store, method, lambda *args: calls.append(args[: len(asked)]) or real(*args))
    task().run(rig.store)
    assert calls == [asked]


def test_audit_entries_stay_for_the_longest_period(rig: Rig, monkeypatch):
    start(rig, Retention(audit_us=30 * DAY), "billing")
    cutoffs = []
    monkeypatch.setattr(rig.store, "prune_access", lambda before, *_: cutoffs.append(before) or 0)
    PruneAccessRecords(DAY).run(rig.store)
    assert cutoffs[0] <= id_at(rig.store.now() - 30 * DAY)


def test_later_batches_start_behind_the_old_jobs_that_must_stay(rig: Rig):
    worker = Worker(rig.store, lease_us=1000 * DAY)
    late = put_new(rig.store, delay_us=30 * DAY)
    for _ in range(5):
        put_new(rig.store)
        worker.end(worker.take())
    rig.bed.advance(31 * DAY)
    rig.store.cancel(late, "", "ann", 0)

    first = rig.store.prune(WEEK, WEEK, 3, after=bytes(16))
    assert (first.jobs, first.has_more) == (3, True)
    assert rig.store.prune(0, 0, 3, first.position).jobs == 2, "this would delete the late job if it read it again"
    assert rig.count("job") == 1


DISAGREEMENT = (
    "keep_finished is 90d for worker billing (queues billing), and 7d for worker mail (queues mail); "
    "the longer period holds for all queues"
)


def test_doctor_names_a_disagreement_until_the_retired_worker_is_forgotten(tmp_path):
    def notes() -> list[tuple[str, str, str]]:
        return [(one.level, one.found, one.next) for one in app.doctor().findings if one.check == "retention"]

    with App(f"sqlite:///{tmp_path}/jobs.db") as app:
        app.task(name="noop")(lambda: None)
        with app.worker(worker="mail", queues="mail"):
            assert notes() == []
            with app.worker(worker="billing", queues="billing", keep_finished="90d"):
                assert until(notes) == [("note", DISAGREEMENT, "give all workers the same keep_finished")]
                with pytest.raises(Refused, match="has not exited"):
                    app.workers.forget("billing")
            assert [advice for *_, advice in notes()] == ["if that worker is retired: relet workers forget billing"]
            assert len(app.workers.forget("billing")) == 1
            assert notes() == []
            with pytest.raises(NotFound):
                app.workers.forget("billing")


def test_past_pods_with_their_own_queues_are_not_compared_with_each_other(monkeypatch: pytest.MonkeyPatch):
    pods = [WorkerRetention(b"", "w", frozenset({"mail", f"pod-{n}"}), "[]", LONG, n, n + 1) for n in range(300)]
    comparisons: list[object] = []
    monkeypatch.setattr("relet.rules.retention._replaces", lambda *pair: comparisons.append(pair))

    assert len(in_force(pods, DAY)) == len(pods)
    assert len(comparisons) <= len(pods)
