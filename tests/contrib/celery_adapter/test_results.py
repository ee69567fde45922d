"""`throws`, `update_state` and `forget` reach the job, under both workers."""

import pytest

from tests.contrib.celery_adapter.deployment import deployed, value
from tests.support.commands import migrate
from tests.support.waiting import until

pytestmark = pytest.mark.slow

TASKS = """
@task(throws=(LookupError,))
def find(key):
    return {}[key]

@task(bind=True, track_started=True)
def export(self, name):
    self.update_state(state="EXPORTING", meta={"current": 1, "total": 4, "token": "secret"})
    return wait_for_file(name)

@task(after_return=lambda *_: wait_for_file("returned"))
def lingering():
    return "private"
"""


@pytest.fixture(
    scope="module",
    params=[(engine, worker) for engine in ("sqlite", "postgres") for worker in ("relet", "celery")],
    ids="-".join,
)
def shop(request, tmp_path_factory):
    engine, worker = request.param
    path = tmp_path_factory.mktemp("shop")
    url = f"sqlite:///{path}/jobs.db"
    if engine == "postgres":
        server = request.getfixturevalue("pg")
        name = server.create_database()
        url = server.url(name)
    migrate(url)
    with deployed(path, url, has_loader=worker == "celery") as deployment:
        deployment.extend(TASKS)
        with deployment.worker():
            yield deployment
    if engine == "postgres":
        server.drop_database(name)


def test_only_an_expected_exception_is_resolved_at_once(shop):
    expected, other = (shop.celery.send_task("shop.find", [key]) for key in ("nobody", ["unhashable"]))

    with pytest.raises(KeyError):
        value(expected)
    letters = [shop.relet.dead.get(shop.job(each, "dead").id) for each in (expected, other)]

    assert [(each.error.partition(":")[0], each.resolved) for each in letters] == [
        ("KeyError", True),
        ("TypeError", False),
    ]
    assert letters[0].resolved_at is not None


def test_update_state_is_the_progress_of_the_job(shop):
    job = shop.job(shop.celery.send_task("shop.export", ["exported"]))

    until(lambda: job.info().progress == 25)
    assert job.info().message == "EXPORTING"
    (shop.path / "exported").touch()


def test_forget_erases_the_result_of_an_ended_job(shop):
    result = shop.tasks.add.delay(1, 2)
    job = shop.job(result, "succeeded")
    assert job.info().result == 3

    result.forget()

    assert (job.info().result, result.state) == (None, "PENDING")


def test_forget_erases_the_result_of_a_job_that_is_about_to_end(shop):
    result = shop.celery.send_task("shop.lingering")
    assert value(result) == "private"

    result.forget()
    (shop.path / "returned").touch()

    job = shop.job(result, "succeeded")
    until(lambda: job.info().result is None)
