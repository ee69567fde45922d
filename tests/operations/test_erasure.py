"""Deleting a job for good erases its arguments from the audit log, and keeps who did what."""

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from relet import App, Reject
from relet.errors import PayloadError, Refused, UniqueConflict
from relet.testing import Harness
from tests.store.beds import Bed
from tests.work.flows.conftest import BedHarness, bed, flows_postgres, postgres_in_ci

__all__ = ["bed", "flows_postgres"]
pytestmark = postgres_in_ci


@pytest.fixture
def t(bed: Bed) -> Iterator[Harness]:
    """Provide a harness with one dead letter for each of the customers 3 and 4."""
    with App(bed.url) as app:

        @app.task(name="invite", customer="{customer_id}")
        def invite(customer_id: int, email: str) -> None:
            if "@" not in email:
                raise Reject(f"{email} is not an address")

        with BedHarness(app, bed) as harness:
            invite.enqueue(3, "ann-typo")
            invite.enqueue(4, "bob-typo")
            harness.run_until_idle()
            yield harness


def audit(t: Harness) -> str:
    with t.app._shared_store.use() as store:
        return repr(store.audits())


def letter_of(app: App, customer: int) -> Any:
    (letter,) = app.dead.list(customer=customer)
    return letter.id


@pytest.mark.parametrize(
    "correct",
    [
        lambda app, patch: app.dead.retry(letter_of(app, 3), patch=patch, by="eve"),
        lambda app, patch: app.dead.retry_all(customer=3, patch=patch, by="eve"),
    ],
    ids=["one", "by filter"],
)
def test_deleting_a_job_erases_its_corrected_arguments(t: Harness, correct: Callable[[App, Any], object]):
    correct(t.app, {"email": "ann@example.com"})
    t.app.dead.retry(letter_of(t.app, 4), patch={"email": "bob@example.com"})
    t.run_until_idle()
    assert "ann@" in audit(t)
    assert t.app.jobs.delete_all(customer=3) == 1
    assert "ann@" not in audit(t)
    assert all(kept in audit(t) for kept in ("eve", "dead.retry", '"email":"[erased]"', "bob@"))


def test_deleting_a_copy_erases_the_arguments_that_it_was_given(t: Harness):
    copy = t.app.jobs.again(letter_of(t.app, 3), patch={"email": "ann@example.com"})
    t.run_until_idle()
    t.app.jobs.delete(copy.id)
    assert "ann@" not in audit(t)


@pytest.mark.parametrize("length", [1, 5_000], ids=["whole", "cut off"])
def test_deleting_a_dead_letter_leaves_neither_its_arguments_nor_a_refused_correction(t: Harness, length: int):
    job_id = letter_of(t.app, 3)
    with pytest.raises(PayloadError):
        t.app.dead.retry(job_id, patch={"customer_id": "ann-" + "x " * length})
    t.app.dead.delete(job_id)
    assert "ann-" not in audit(t)
    assert "refused" in audit(t)


def test_deleting_a_dead_letter_erases_a_refusal_that_quotes_its_corrected_argument(t: Harness):
    @t.app.task(name="subscribe", unique="{email}")
    def subscribe(email: str) -> None:
        raise Reject("unknown address")

    job = subscribe.enqueue("ann-typo")
    t.run_until_idle()
    subscribe.enqueue("ann@example.com")
    with pytest.raises(UniqueConflict, match="ann@example"):
        t.app.dead.retry(job.id, patch={"email": "ann@example.com"})
    t.app.dead.delete(job.id)
    assert "ann@" not in audit(t)
    assert "refused: [erased]" in audit(t)


@pytest.mark.parametrize("owner", ["job", "dependent"])
def test_refused_retry_leaves_no_unique_key_in_the_audit_log(t: Harness, owner: str):
    @t.app.task(name="welcome", unique="welcome:{email}")
    def welcome(email: str) -> None:
        raise Reject("the template is missing")

    email = "ann.o'neil@example.com"
    if owner == "job":
        job = welcome.enqueue(email)
    else:
        job = t.app.tasks["invite"].enqueue(5, "typo")
        welcome.options(after=[job]).enqueue(email)
    t.run_until_idle()
    holder = welcome.enqueue(email)
    with pytest.raises(Refused, match="unique key"):
        t.app.dead.retry(job.id, dependents=True)
    assert str(holder.id) in audit(t)
    assert "neil@" not in audit(t)


def test_dead_letters_are_counted_and_deleted_by_customer(t: Harness):
    t.app.dead.retry_all(customer="3", patch={"email": "ann-again"})
    t.run_until_idle()
    assert t.app.dead.count(customer=3) == t.app.dead.delete_all(customer=3, dry_run=True) == 1
    assert t.app.dead.delete_all(customer=3) == 1
    assert [letter.args["customer_id"] for letter in t.app.dead.list()] == [4]
    assert "ann-" not in audit(t)
