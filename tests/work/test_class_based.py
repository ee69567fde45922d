"""Test class-style workers, which are subclasses of `ProcessingWorker`."""

import asyncio
from typing import Any

import pytest

from relet import App, Limit
from relet.errors import DefinitionError, JobFailed, UsageError
from relet.work.style import ProcessingJob, ProcessingWorker
from tests.support.units import SECOND
from tests.work.conftest import Sandbox


class Orders(ProcessingWorker):
    queue = "orders"

    def process_job(self, job: ProcessingJob) -> dict[str, Any]:
        job.update_progress(50, "halfway")
        if job.attempts < job.data.get("fails", 0) + 1:
            raise OSError("not yet")
        return {"id": str(job.id), "order": job.data["order"], "attempts": job.attempts}


class AsyncOrders(ProcessingWorker):
    async def process_job(self, job: ProcessingJob) -> int:
        await asyncio.sleep(0)
        return job.data["n"]


@pytest.fixture
def app(sandbox: Sandbox) -> Any:
    app = App(sandbox.url)
    yield app
    app.close()


@pytest.mark.slow
def test_class_based_worker_processes_its_jobs(sandbox: Sandbox, app: App) -> None:
    worker = Orders(app, worker_id="orders-1", lock_dir=str(sandbox.folder / "locks"))
    job = worker.enqueue(order="456", fails=1)
    with worker:
        assert job.result("45s") == {"id": str(job.id), "order": "456", "attempts": 2}
        status = worker.status()
    assert (status.worker_id, status.max_concurrent_jobs, status.lease_duration_seconds) == ("orders-1", 1, 300.0)
    assert not worker.status().is_running


@pytest.mark.slow
def test_two_instances_of_one_worker_class_can_run_side_by_side(sandbox: Sandbox, app: App) -> None:
    options: dict[str, Any] = {"lock_dir": str(sandbox.folder / "locks"), "max_concurrent_jobs": 2}
    with Orders(app, **options) as one, Orders(app, **options):
        jobs = [one.enqueue(order=n) for n in range(10)]
        assert [job.result("45s")["order"] for job in jobs] == list(range(10))


def test_class_based_worker_does_not_take_jobs_of_other_tasks_in_its_queue(sandbox: Sandbox, app: App) -> None:
    async def other() -> int:
        return 1

    task = app.task(name="other", queue="orders")(other)
    job = task.enqueue()
    with Orders(app, lock_dir=str(sandbox.folder / "locks")) as worker:
        worker.enqueue(order=1).result("45s")
    assert job.state == "ready"


def test_process_job_method_of_a_worker_class_may_be_async(sandbox: Sandbox, app: App) -> None:
    with AsyncOrders(app, lock_dir=str(sandbox.folder / "locks")) as worker:
        assert worker.enqueue(n=7).result("45s") == 7


def test_worker_class_that_does_not_override_process_job_raises_a_definition_error(sandbox: Sandbox, app: App) -> None:
    worker = ProcessingWorker(app, lock_dir=str(sandbox.folder / "locks"))
    with pytest.raises(DefinitionError, match="Override its process_job"):
        worker.process_job(None)  # type: ignore[arg-type]


class Parcels(ProcessingWorker):
    queue = "parcels"
    priority = "high"
    timeout = "2m"
    retry = 2
    unique = "parcel:{address.street}/{number}"
    limits = (Limit("customs", rate="9/s", concurrency=1, per="{number}", units="{number}"),)

    def expires(self) -> None:
        """Do nothing. This method only happens to have the name of a task option."""

    def process_job(self, job: ProcessingJob) -> None:
        raise ValueError(job.data["number"])


@pytest.mark.slow
def test_class_attributes_set_task_options(sandbox: Sandbox, app: App) -> None:
    worker = Parcels(app, lock_dir=str(sandbox.folder / "locks"))
    address = {"street": "Main: 1"}
    jobs = [worker.enqueue(address=address, number=number) for number in (7, 7, 8)]
    assert jobs[0].id == jobs[1].id != jobs[2].id
    info = jobs[0].info()
    assert (info.queue, info.priority) == ("parcels", 2)
    with worker:
        with pytest.raises(JobFailed):
            jobs[0].result("45s")
        assert len(jobs[0].attempts) == 2


def test_worker_class_cannot_use_process_executor(app: App) -> None:
    class Heavy(ProcessingWorker):
        executor = "process"

    with pytest.raises(DefinitionError, match="a worker class cannot use executor='process'"):
        Heavy(app)


def test_job_can_have_both_an_option_and_a_data_field_with_the_same_name(sandbox: Sandbox, app: App) -> None:
    worker = Orders(app, lock_dir=str(sandbox.folder / "locks"))
    calls = worker.options(unique="order:{order_id}", delay="1h", tags={"shop": "Oslo"})
    first, second, other = (calls.enqueue(order_id=n, unique="blue") for n in (7, 7, 8))
    assert first.id == second.id != other.id
    assert (first.state, first.info().tags, first.info().args["data"]) == (
        "scheduled",
        {"shop": "Oslo"},
        {"order_id": 7, "unique": "blue"},
    )
    with pytest.raises(UsageError, match="order_id"):
        calls.enqueue(order=7)


def test_enqueue_refuses_a_keyword_that_could_be_an_option(sandbox: Sandbox, app: App) -> None:
    worker = Orders(app, lock_dir=str(sandbox.folder / "locks"))
    with pytest.raises(UsageError, match=r"\.options\(delay=…\)\.enqueue"):
        worker.enqueue(order_id=7, delay="1h")
    assert app.jobs.list() == []
    assert worker.options().enqueue(delay="1h").info().args["data"] == {"delay": "1h"}
    assert worker.enqueue(order=7, customer=3).info().args["data"] == {"order": 7, "customer": 3}


@pytest.mark.parametrize(
    ("lease", "percent", "heartbeat"), [("5m", 50, 150), ("5m", 40, 120), ("60s", 50, 20), ("60s", 10, 6)]
)
def test_heartbeat_interval_is_computed_from_a_percentage_of_the_lease(
    app: App, lease: str, percent: int, heartbeat: int
) -> None:
    worker = Orders(app, lease=lease, extension_threshold_percent=percent)
    assert worker._worker.settings.heartbeat_us == heartbeat * SECOND


def test_lease_extension_threshold_of_zero_percent_is_rejected(app: App) -> None:
    with pytest.raises(DefinitionError):
        Orders(app, extension_threshold_percent=0)


def test_worker_class_does_not_register_task_on_app(sandbox: Sandbox, app: App) -> None:
    locks = str(sandbox.folder / "locks")
    orders = Orders(app, lock_dir=locks)
    job = orders.enqueue(order=1)
    assert not app.tasks
    with orders:
        assert job.result("45s")["attempts"] == 1
