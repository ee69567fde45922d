"""Test when a batch is enqueued, and how batches and their jobs are listed."""

import asyncio
from contextlib import nullcontext

import pytest

from relet import App, Task
from relet.errors import UsageError
from tests.app.work import work_off


@pytest.fixture
def load(app: App) -> Task:
    return app.task(name="load")(lambda: None)


def test_batch_enqueued_inside_its_context_manager_is_not_enqueued_again_on_exit(app: App, load: Task) -> None:
    with app.batch() as batch:
        batch.add(load.call())
        batch.enqueue()
    with pytest.raises(UsageError, match="already enqueued"):
        batch.enqueue()
    assert work_off(app) == 1


def test_batch_enqueued_inside_its_async_block_is_not_enqueued_again_on_exit(app: App, load: Task) -> None:
    async def fill() -> None:
        async with app.batch() as batch:
            batch.add(load.call())
            await batch.aenqueue()

    asyncio.run(fill())
    assert work_off(app) == 1


def test_error_in_an_async_batch_block_enqueues_nothing(app: App, load: Task) -> None:
    async def fill() -> None:
        async with app.batch(on_complete=load.call()) as batch:
            batch.add(load.call())
            raise KeyError("row")

    with pytest.raises(KeyError):
        asyncio.run(fill())
    assert app.batches.list() == []
    assert work_off(app) == 0


def test_batches_are_filtered_by_label_and_paged_newest_first(app: App, load: Task) -> None:
    ids = []
    for label in ("import", "export", "import", "export"):
        with app.batch(label) as batch:
            batch.add(load.call())
        ids.append(batch.id)
    assert [info.id for info in app.batches.list(label="import")] == [ids[2], ids[0]]
    assert [info.id for info in app.batches.list(before=str(ids[2]))] == [ids[1], ids[0]]


def test_unknown_state_is_refused_as_a_filter_for_the_jobs_of_a_batch(app: App, load: Task) -> None:
    with app.batch() as batch:
        batch.add(load.call())
    with pytest.raises(UsageError, match="failed"):
        batch.walk("failed")


def test_batch_callback_can_be_set_to_run_despite_a_cancelled_dependency(app: App, load: Task) -> None:
    parent = load.enqueue()
    with app.batch(on_success=load.options(after=[parent], on_dep_failure="run").call()) as batch:
        batch.add(load.call())
    parent.cancel()
    assert work_off(app) == 2


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize(
    ("adds", "enqueues", "is_refused"), [(False, True, True), (True, True, False), (False, False, False)]
)
def test_block_that_ends_empty_after_a_direct_enqueue_is_refused(
    app: App, load: Task, is_async, adds, enqueues, is_refused
) -> None:
    async def fill() -> None:
        async with app.batch() as batch:
            batch.add_many([load.call()] * adds)
            _ = enqueues and await load.aenqueue()

    load.enqueue()
    with pytest.raises(UsageError, match=r"Write batch.add\(task.call") if is_refused else nullcontext():
        if is_async:
            asyncio.run(fill())
        else:
            with app.batch() as batch:
                batch.add_many([load.call()] * adds)
                _ = enqueues and load.enqueue()
