"""A task's limits hold for jobs that were enqueued without them."""

import json
from contextlib import closing
from dataclasses import dataclass

import pytest

from relet import App, Limit, State
from relet.testing import relet_test
from tests.support.apps import configure
from tests.support.waiting import until
from tests.support.worker_steps import store_job


@dataclass
class Contact:
    customer: int


def enqueue_without_code(app, task, args, **options):
    """Store a job as a sender does that knows only the task's name."""
    job_id = store_job(app, task.name, args=args, options=options)
    return app.job(job_id.hex())


def gates_of(app, job):
    with closing(app.open_store()) as store:
        return tuple(map(tuple, json.loads(store.insights.job(job.id.bytes).options or "{}").get("gates", ())))


@pytest.mark.parametrize("is_async", [False, True])
def test_jobs_from_another_service_wait_for_the_limit_of_their_key(shared_url, tmp_path, is_async):
    def push(customer: int) -> None: ...
    async def push_async(customer: int) -> None: ...

    with closing(App()) as owner, closing(App(shared_url)) as sender:
        configure(owner, url=shared_url, lock_dir=str(tmp_path), cwd=tmp_path)
        limit = Limit("crm", rate="2/day", per="{customer}")
        owner.task(name="push", limits=[limit], max_attempts=1)(push_async if is_async else push)
        jobs = [sender.enqueue_by_name("push", {"customer": n % 2}) for n in range(8)]
        with owner.worker():
            until(lambda: sorted(job.info().state for job in jobs) == ["succeeded"] * 4 + ["waiting"] * 4)

        assert {job.info().attempts for job in jobs if job.info().state is State.WAITING} == {0}


@pytest.fixture
def app():
    return App("sqlite:///:memory:")


def test_job_gets_the_key_and_units_of_an_ordinary_enqueue_and_keeps_its_other_limits(app):
    limits = [Limit("old", concurrency=1), Limit("crm", rate="9/min", per="{contact.customer}", units="{cost}")]

    @app.task(limits=limits)
    def push(contact: Contact, cost: int = 3) -> None: ...

    with relet_test(app) as t:
        job = enqueue_without_code(app, push, '{"contact":{"customer":7}}', gates=(("old", "", 1),))
        t.run_until_idle()

        assert job.state is State.SUCCEEDED
        assert gates_of(app, job) == gates_of(app, push.enqueue(Contact(7))) == (("old", "", 1), ("crm", "7", 3))


def test_job_that_waits_for_the_added_limit_can_still_expire(app):
    @app.task(limits=[Limit("crm", rate="1/h")], expires="1m")
    def push() -> None: ...

    with relet_test(app) as t:
        jobs = [enqueue_without_code(app, push, "{}") for _ in range(2)]
        t.run_until_idle(skip_ahead=True)

        assert [job.state for job in jobs] == [State.SUCCEEDED, State.CANCELLED]


def test_items_of_a_chunk_pass_the_limit_first(app):
    sizes = []

    @app.chunk_task(limits=[Limit("crm", rate="2/h")])
    def push(numbers: list[int]) -> None:
        sizes.append(len(numbers))

    with relet_test(app) as t:
        for n in range(5):
            enqueue_without_code(app, push, f'{{"numbers":{n}}}')
        t.run_until_idle()

    assert sizes == [2]


def test_invalid_arguments_fail_the_job_and_invalid_units_count_as_one(app):
    @app.task(limits=[Limit("crm", rate="9/min", units="{cost}")])
    def push(cost: int) -> None: ...

    with relet_test(app) as t:
        wrong_type, free = (enqueue_without_code(app, push, args) for args in ('{"cost":"a"}', '{"cost":0}'))
        t.run_until_idle()

        assert (wrong_type.state, free.state) == (State.DEAD, State.SUCCEEDED)
        assert gates_of(app, free) == (("crm", "", 1),)
