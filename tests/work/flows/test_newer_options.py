"""Every edit of a job's stored options keeps the fields that a newer version of Relet has written."""

import json
from pathlib import Path
from uuid import UUID

import pytest

import relet
from relet import App, Flow, Reject
from relet.store.db.options import with_changes
from relet.testing import Harness
from tests.store.beds import Bed

NEWER = {"from_the_future": [1, {"a": None}]}


def stored_options(bed: Bed, job_id):
    ((text,),) = bed.rows(f"select options from relet.job where id = {bed.literal(job_id.bytes)}")
    return json.loads(text or "{}")


def add_newer_field(bed: Bed, job_id):
    text = json.dumps(stored_options(bed, job_id) | NEWER, separators=(",", ":"))
    bed.rows(f"update relet.job set options = '{text}' where id = {bed.literal(job_id.bytes)}")


def edited_field(bed: Bed, job_id, name):
    options = stored_options(bed, job_id)
    assert options.items() >= NEWER.items()
    return options.get(name)


@pytest.mark.parametrize("expires", [None, "1m"])
def test_snooze_and_its_undo(app: App, t: Harness, bed: Bed, expires):
    task = app.task(name="send")(lambda: None)
    job = task.options(expires=expires).enqueue()
    add_newer_field(bed, job.id)

    action = app.bulk.start("snooze", task="send", due="1h")
    assert edited_field(bed, job.id, "lifted_us")
    app.bulk.undo(action.id)
    assert edited_field(bed, job.id, "lifted_us") is None


def test_merge_of_a_duplicate(app: App, t: Harness, bed: Bed):
    task = app.task(name="sync", unique="sync", rerun=True)(lambda: None)
    job = task.enqueue()
    add_newer_field(bed, job.id)

    task.options(tags={"call": "second"}).enqueue()

    assert edited_field(bed, job.id, "tags") == {"call": "second"}


def test_retry_with_a_new_key(app: App, t: Harness, bed: Bed):
    @app.task(order="{account}")
    def book(account: str) -> None:
        raise Reject

    job = book.enqueue("typo")
    t.run_until_idle()
    add_newer_field(bed, job.id)

    app.dead.retry(job.id, patch={"account": "b"})

    assert edited_field(bed, job.id, "order") == "b"


def test_admission_by_a_throttle(app: App, t: Harness, bed: Bed):
    task = app.task(name="send", fair_by="acme")(lambda: None)
    job = task.enqueue()
    add_newer_field(bed, job.id)
    app.customers.hold("acme", rate="1/min")

    t.play("5m")

    assert edited_field(bed, job.id, "admitted")


def test_discarding_of_a_child(app: App, t: Harness, bed: Bed):
    @app.task
    def download() -> None:
        raise Reject

    @app.task
    def export(flow: Flow) -> None:
        flow.step(lambda: 1, name="link")
        flow.run(download.call())

    job = export.enqueue()
    t.play("1d")
    (child,) = app.dead.list(task=download)
    add_newer_field(bed, child.id)

    app.dead.retry_from(job.id, "link")

    assert edited_field(bed, child.id, "discarded")


def test_undo_job_that_inherits_a_key(app: App, t: Harness, bed: Bed):
    charge = app.task(name="charge")(lambda: None)
    refund = app.task(name="refund")(lambda result: None)

    @app.task(unique="order")
    def order(flow: Flow) -> None:
        flow.step(charge.call(), name="charge", undo=refund)
        flow.sleep("1h")
        raise Reject

    order.enqueue()
    t.run_until_idle()
    ((stored_id,),) = bed.rows("select undo_id from relet.flow where undo_id is not null")
    undo_id = stored_id if isinstance(stored_id, UUID) else UUID(bytes=bytes(stored_id))
    add_newer_field(bed, undo_id)

    t.play("1d")

    assert edited_field(bed, undo_id, "unique") == "order"


def test_field_that_returns_to_its_default_is_removed():
    assert with_changes('{"merged_reruns":1,"tags":{"a":"b"}}', {"merged_reruns": 0, "tags": {}}) is None


def test_only_new_jobs_get_their_options_by_encoding():
    source = Path(relet.__file__).parent
    found = {
        file.relative_to(source).as_posix() for file in source.rglob("*.py") if b"encode_options(" in file.read_bytes()
    }

    assert found == {
        "job/job.py",
        "operations/guessed_customers.py",  # It stores nothing.
        "store/jobs/insert_params.py",
        "store/sqlite/enqueue.py",
        "store/flows/undo.py",  # The options of a new undo job.
        "store/jobs/unique.py",  # It only reads a field from the result.
    }, "Encoding drops the fields of newer versions. Edit stored options with `with_changes`."
