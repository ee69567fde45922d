"""Test that an application's own handler learns which job a record belongs to."""

import logging
import re
from contextvars import ContextVar
from logging.handlers import QueueHandler
from pathlib import Path
from queue import SimpleQueue

import pytest

import relet
from relet import App, Context, Flow, Retry
from relet.store.connections.current import RUNNING
from tests.contrib.programs import Folder
from tests.support.waiting import until

LOG = logging.getLogger("shop")
REQUEST_ID = ContextVar("request_id", default="none")

IN_A_CHILD = """
import logging, sys
from contextlib import suppress
from relet import App
from relet.errors import JobFailed

app = App()

@app.task(name="pay", retry=1, executor="process")
def pay():
    logging.getLogger("shop").warning("paying")
    raise OSError("declined")

if __name__ == "__main__" or {handler_in_child}:
    handler = logging.StreamHandler(sys.stdout)
    defaults = dict(relet_job_id="-", relet_task="-")
    handler.setFormatter(logging.Formatter("%(name)s %(relet_task)s %(relet_job_id)s", defaults=defaults))
    logging.root.addHandler(handler)

if __name__ == "__main__":
    job = pay.enqueue()
    print("id", job.id)
    with app.worker(), suppress(JobFailed):
        job.result("60s")
"""


def pay() -> None:
    LOG.warning("paying")
    raise OSError("declined")


async def pay_on_loop() -> None:
    pay()


def pay_in_step(flow: Flow) -> None:
    flow.step(pay, retry=Retry(1))


@pytest.fixture
def app(shared_url):
    with App(shared_url) as app:
        yield app


def records_of(app, job):
    """Run a worker until the job has ended. Return the warnings and errors that a QueueHandler got about it."""

    def add_request_id(record):
        record.request_id = REQUEST_ID.get()
        record.is_in_run = RUNNING.get(None) is not None
        return record.name == "shop" or "job" in getattr(record, "relet", {})

    queue = SimpleQueue()
    handler = QueueHandler(queue)
    handler.setLevel("WARNING")
    handler.addFilter(add_request_id)
    logging.root.addHandler(handler)
    try:
        with app.worker():
            until(lambda: job.state.ended)
    finally:
        logging.root.removeHandler(handler)
    return [queue.get() for _ in range(queue.qsize())]


@pytest.mark.parametrize(("function", "lines"), [(pay, 2), (pay_on_loop, 2), (pay_in_step, 3)])
def test_records_of_a_task_and_of_its_failure_have_the_job_and_the_request_id(app, function, lines):
    @app.around_run
    def restore_request_id(ctx: Context):
        token = REQUEST_ID.set(f"r-{ctx.task}")
        try:
            yield
        finally:
            REQUEST_ID.reset(token)

    job = app.task(name="charge", retry=1)(function).enqueue()
    records = records_of(app, job)
    assert [(record.relet_job_id, record.relet_task, record.request_id) for record in records] == lines * [
        (str(job.id), "charge", "r-charge")
    ]
    assert (records[-1].relet["event"], records[-1].is_in_run) == ("job.dead", False)


def test_failure_has_the_context_that_the_task_has_set_itself(app):
    @app.task(retry=1)
    def charge() -> None:
        REQUEST_ID.set("r-7")
        pay()

    assert [record.request_id for record in records_of(app, charge.enqueue())] == ["r-7", "r-7"]


def test_record_outside_of_a_job_names_none(app, caplog):
    records_of(app, app.task(name="charge", retry=1)(pay).enqueue())
    LOG.warning("afterwards")
    assert not hasattr(caplog.records[-1], "relet_job_id")


@pytest.mark.slow
@pytest.mark.parametrize("handler_in_child", [False, True])
def test_records_of_a_child_process_have_the_job(tmp_path, handler_in_child):
    (tmp_path / "shop.py").write_text(IN_A_CHILD.format(handler_in_child=handler_in_child))
    lines = Folder(tmp_path).python("shop.py").splitlines()
    (job_id,) = [line.removeprefix("id ") for line in lines if line.startswith("id ")]
    assert {f"shop pay {job_id}", f"relet pay {job_id}"} <= set(lines)


def test_every_context_variable_of_relet_has_its_prefix():
    source = "".join(path.read_text() for path in Path(relet.__file__).parent.rglob("*.py"))
    names = re.findall(r"""ContextVar(?:\[.*\])?\(\s*f?"(.*?)\"""", source)
    assert {name.partition("_")[0] for name in names} == {"relet"}
