"""Deleting a job for good erases its result, unless a chord still needs it."""

import pytest
from celery import chord


@pytest.mark.slow
def test_deleted_jobs_leave_only_the_results_that_a_chord_needs(shop):
    add, total = shop.tasks.add, shop.tasks.total
    app = shop.relet
    bridge = shop.celery.relet_adapter.bridge

    def state(result):
        return shop.celery.backend.get_task_meta(result.id, cache=False)["status"]

    def delete(result):
        app.jobs.delete(shop.job(result).id)

    plain, undoable, retried = add.delay(1, 1), shop.tasks.echo.delay("ann"), shop.tasks.flaky.delay(1)
    unfinished = chord([add.s(1, 1), add.s(2, 2).set(countdown=3600)])(total.s())
    failed = chord([add.s(1, 1), add.s(2, 2), add.s(1, "one")])(total.s())
    reused = add.apply_async((3, 3), task_id="reused")
    shop.command("worker", "-A", "shop", "--burst", worker_pool="threads", status=1)
    replaced_id = shop.job(reused).id
    add.apply_async((3, 3), task_id="reused")
    batch = [add.apply_async((4, 4), task_id=f"own-id-{number}") for number in range(2)]
    retried_id = shop.job(retried).id

    for result in (plain, retried, unfinished.parent[0], failed.parent[0]):
        delete(result)
    app.bulk.start("delete", task=shop.tasks.echo.name)
    assert not shop.jobs(undoable)
    assert [state(each) for each in (plain, retried)] == ["PENDING"] * 2
    assert bridge.get(f"celery-run-{retried_id.hex}") is None
    assert [state(each) for each in (undoable, unfinished.parent[0], failed.parent[0])] == ["SUCCESS"] * 3

    # Without its dead member, the failed chord can never finish.
    assert bridge.get(f"celery-chord-ended-{failed.parent.id}") is not None
    app.dead.delete(shop.job(failed.parent[2]).id)
    delete(failed.parent[1])
    assert [state(each) for each in failed.parent.results[1:]] == ["PENDING"] * 2
    assert bridge.get(f"celery-chord-ended-{failed.parent.id}") is None

    app.jobs.snooze(shop.job(unfinished.parent[1]).id, "0s")
    shop.command("worker", "-A", "shop", "--burst", worker_pool="threads")
    assert unfinished.get(timeout=1) == 6

    # A result belongs to the newest job with its id.
    app.jobs.delete(replaced_id)
    assert state(reused) == "SUCCESS"
    app.jobs.delete_all(task=add.name)
    assert [state(each) for each in (reused, *batch)] == ["PENDING"] * 3
