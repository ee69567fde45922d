"""An old event is kept exactly as long as a flow might still receive it."""

from collections.abc import Iterable
from uuid import UUID

import pytest
from msgspec.structs import replace

from relet import App, Flow, Reject
from relet.runtime.clock import derived_id
from relet.store.port.store import Store
from relet.testing import Harness
from tests.store.beds import Bed
from tests.store.helpers import Worker, new, put, put_new
from tests.support.units import DAY, SECOND
from tests.work.flows.shop import Shop


def events_after_pruning(t: Harness, bed: Bed) -> list[str]:
    t.advance("2d")
    bed.open().prune_events(DAY, 100)
    return [name for (name,) in bed.rows("select name from relet.event order by number")]


def test_cleanup_keeps_an_event_while_a_flow_may_still_read_it(app: App, t: Harness, bed: Bed):
    @app.task
    def reads_one(flow: Flow, number: int) -> None:
        if number == 1:
            next(iter(flow.each("message", str)))
        if number < 3:
            flow.again(number + 1)
        flow.sleep("30d")

    reads_one.enqueue(1).cancel()
    job = reads_one.enqueue(1)
    for name in ("message", "message", "unrelated"):
        app.emit(name, "hello")
    t.run_until_idle()

    assert events_after_pruning(t, bed) == ["message"]
    job.cancel()
    assert events_after_pruning(t, bed) == []


@pytest.mark.parametrize(("error", "kept"), [(Reject(), []), (NameError(), ["paid"])], ids=["undone", "not undone"])
def test_events_are_kept_for_a_failed_flow_only_until_it_is_being_undone(
    app: App, t: Harness, bed: Bed, error: Exception, kept: list[str]
):
    shop = Shop(app)

    @app.task(name="pays", retry=1)
    def pays(flow: Flow) -> None:
        flow.step(shop.charge.call(1), undo=app.tasks["refund"])
        raise error

    pays.enqueue()
    t.run_at_most({app.tasks["pays.undo"]: 0})
    app.emit("paid")
    assert events_after_pruning(t, bed) == kept


def test_event_cleanup_keeps_events_for_flows_enqueued_by_older_relet_versions(app: App, t: Harness, bed: Bed):
    app.emit("before")
    t.advance("1s")
    Shop(app).order.enqueue()
    bed.rows("update relet.job set event_mark = null")
    t.advance("1s")
    app.emit("after")
    assert events_after_pruning(t, bed) == ["after"]


@pytest.mark.parametrize("task", ["unknown", "was_a_flow"])
def test_pruning_keeps_only_the_events_that_a_failed_flow_might_need(app: App, t: Harness, bed: Bed, task: str):
    @app.task(name="was_a_flow")
    def was_a_flow(flow: Flow) -> None:
        flow.step(list, name="begin")
        raise Reject

    store = bed.open()
    worker = Worker(store, tasks=("plain", "unknown"))
    for number, name in enumerate(("plain", "plain", task, "plain")):
        put_new(store, name)
        t.run_until_idle() if name == "was_a_flow" else worker.bury(worker.take())
        app.emit(f"after job {number}")
    cursor: bytes | None = bytes(16)
    for _ in range(5):
        cursor = cursor and store.mark_plain_dead({"plain", "was_a_flow"}, cursor, 1)

    assert cursor is None
    assert events_after_pruning(t, bed) == ["after job 2", "after job 3"]


def test_pruning_events_obeys_the_given_limit_and_cutoff(app: App, t: Harness, bed: Bed):
    store = bed.open()
    for _ in range(3):
        app.emit("before")
    t.advance("1s")
    horizon = store.event_horizon()
    app.emit("after")
    t.advance("2d")
    assert [store.prune_events(DAY, 2, horizon) for _ in range(3)] == [2, 1, 0]


def put_jobs(store: Store, ids: Iterable[bytes], task: str = "plain") -> None:
    put(store, *[replace(new(task, delay_us=300 * DAY), id=job_id) for job_id in ids])


@pytest.mark.parametrize("place", range(7))
def test_search_in_pages_finds_a_flow_wherever_it_is_among_delayed_jobs(app: App, t: Harness, bed: Bed, place: int):
    store = bed.open()
    ids = [derived_id(store.now() - n * SECOND) for n in range(7)]
    app.emit("before")
    put_jobs(store, [ids.pop(place)], "flow")
    app.emit("after")
    put_jobs(store, ids)
    t.advance("2d")
    search, pages = store.start_horizon_search(), 0
    while not search.is_complete:
        search, pages = store.continue_horizon_search(search, {"plain"}, 2), pages + 1
    store.prune_events(DAY, 10, search.horizon)

    assert pages > 4
    assert bed.rows("select name from relet.event") == [("after",)]


@pytest.mark.parametrize("pages_before", range(1, 6))
@pytest.mark.parametrize("has_random_id", [False, True])
def test_events_are_kept_for_a_child_that_takes_over_from_its_flow_during_the_search(
    app: App, t: Harness, bed: Bed, has_random_id: bool, pages_before: int
):
    store = bed.open()
    start = store.now()
    child, *others, parent = sorted(derived_id(start, n) for n in range(6))
    parent = UUID("9f1c2e64-5b1a-4c55-8a37-0d6f3e2b7c10").bytes if has_random_id else parent
    put_jobs(store, [parent], "flow")
    ((mark,),) = bed.rows("select event_mark from relet.job")
    put_jobs(store, [*others, *(derived_id(start + n * SECOND) for n in (-2, -1, 1, 2))])
    app.emit("approved")
    t.advance("2d")

    search = store.start_horizon_search()
    for _ in range(pages_before):
        search = store.continue_horizon_search(search, {"plain"}, 2)
    put_jobs(store, [child], "flow")
    bed.rows(f"update relet.job set event_mark = {mark} where task = 'flow'")
    store.cancel(parent, "", "ann", 0)
    while not search.is_complete:
        search = store.continue_horizon_search(search, {"plain"}, 2)

    assert store.prune_events(DAY, 10, search.horizon) == 0
