"""Test that a job that is copied or retried does not displace other work with the same unique key."""

from typing import Any

import pytest

from relet import App, Reject, State, Task
from relet.errors import UniqueConflict
from tests.app.work import work_off


def saving(app: App, **options: Any) -> Task[[int, str], None]:
    @app.task(name="save", unique="save:{number}", **options)
    def save(number: int, text: str) -> None:
        if text == "bad":
            raise Reject

    return save


@pytest.mark.parametrize("options", [{"rerun": True}, {"debounce": "10s"}])
def test_rerunning_an_old_job_does_not_overwrite_its_newer_duplicate(app: App, options: dict[str, Any]) -> None:
    save = saving(app, **options)
    old = save.enqueue(7, "old")
    old.cancel()
    new = save.enqueue(7, "new")

    assert app.jobs.again(old.id) == new
    assert app.jobs.again_all(state="cancelled") == 0
    assert new.info().args["text"] == "new"
    app.jobs.again(old.id, patch={"text": "newer"})
    assert new.info().args["text"] == "newer"


@pytest.mark.parametrize("options", [{"rerun": True}, {"on_conflict": "replace"}])
def test_rerunning_cancelled_duplicates_enqueues_only_the_newest(app: App, options: dict[str, Any]) -> None:
    save = saving(app, **options)
    for text in ("first", "last"):
        save.enqueue(7, text).cancel()

    app.jobs.again_all(state="cancelled")

    assert [job.args["text"] for job in app.jobs.list(state="ready")] == ["last"]


def test_bulk_rerun_uses_the_latest_arguments_of_a_unique_job(app: App) -> None:
    """The older job with the key succeeded, and the newer one was cancelled."""
    save = saving(app, rerun=True)
    save.enqueue(7, "first")
    work_off(app)
    save.enqueue(7, "last").cancel()

    assert app.jobs.again_all(task="save") == 1

    assert [job.args["text"] for job in app.jobs.list(state="ready")] == ["last"]


@pytest.mark.parametrize("many", [False, True])
def test_unique_key_is_recomputed_when_a_dead_job_is_retried_with_new_arguments(app: App, many: bool) -> None:
    save, patch = saving(app), {"number": 8, "text": "good"}
    dead = save.enqueue(7, "bad")
    work_off(app)

    _ = app.dead.retry_all(patch=patch) if many else app.dead.retry(dead.id, patch=patch)

    assert save.enqueue(7, "other work").created
    assert save.enqueue(8, "the same work") == dead
    work_off(app)
    assert save.enqueue(8, "later").created


def test_retry_recomputes_the_unique_key_even_after_the_task_signature_changed(app: App, url: str) -> None:
    with App(url) as before:

        @before.task(name="save", unique="save:{number}")
        def older(number: int, text: int) -> None: ...

        dead = older.enqueue(7, 0)
    save = saving(app)
    work_off(app)

    app.dead.retry(dead.id, patch={"number": 8, "text": "good"})

    assert save.enqueue(7, "other work").created
    assert save.enqueue(8, "the same work").id == dead.id


def test_retry_fails_if_the_new_arguments_cause_a_unique_key_conflict(app: App) -> None:
    save = saving(app)
    dead = save.enqueue(7, "bad")
    work_off(app)
    save.enqueue(8, "waits")

    with pytest.raises(UniqueConflict, match="save:8"):
        app.dead.retry(dead.id, patch={"number": 8})
    assert (dead.state, dead.info().args["number"]) == (State.DEAD, 7)


def test_retrying_a_job_with_new_arguments_keeps_its_explicit_unique_key(app: App) -> None:
    save = saving(app).options(unique="mine")
    dead = save.enqueue(7, "bad")
    work_off(app)

    app.dead.retry(dead.id, patch={"number": 8})

    assert save.enqueue(9, "any") == dead


def test_bulk_rerun_enqueues_only_the_newest_job_for_each_unique_key(app: App) -> None:
    save = saving(app, rerun=True)
    for text in ("first", "second", "last"):
        save.enqueue(7, text).cancel()

    action = app.bulk.start("again", task="save")

    assert [job.args["text"] for job in app.jobs.list(state="ready")] == ["last"]
    app.bulk.undo(action.id)
    assert app.jobs.list(state="ready") == []


@pytest.mark.parametrize("undoable", [False, True])
def test_bulk_rerun_does_not_treat_jobs_of_different_tasks_as_duplicates(app: App, undoable: bool) -> None:
    @app.task(name="index", unique="save:{number}")
    def index(number: int) -> None: ...

    saving(app).enqueue(7, "text").cancel()
    index.enqueue(7).cancel()

    _ = app.bulk.start("again", state="cancelled") if undoable else app.jobs.again_all(state="cancelled")

    assert sorted(job.task for job in app.jobs.list(state="ready")) == ["index", "save"]


def test_bulk_rerun_does_not_overwrite_the_arguments_of_a_newer_job(app: App) -> None:
    save = saving(app, rerun=True)
    save.enqueue(7, "old").cancel()
    app.bulk.start("again", task="save")
    new = save.enqueue(7, "new")

    app.bulk.start("again", task="save")

    assert new.info().args["text"] == "new"


def test_cancelled_rerun_of_a_unique_job_can_be_restored(app: App) -> None:
    actions = []

    @app.task(name="save", unique="save", rerun=True)
    def save(text: str) -> None:
        save.enqueue("next")
        actions.append(app.bulk.start("cancel", state="waiting"))

    save.enqueue("first")
    work_off(app)

    app.bulk.undo(actions[0].id)

    assert [job.args["text"] for job in app.jobs.list(state="ready")] == ["next"]


def test_bulk_rerun_skips_a_job_that_depends_on_another_job(app: App) -> None:
    save = saving(app)
    save.options(after=[save.enqueue(7, "parent")], on_dep_failure="run").enqueue(8, "child").cancel()

    action = app.bulk.start("again", task="save")

    assert "depends on other jobs" in app.bulk.jobs(action.id, "skipped")[0].why
