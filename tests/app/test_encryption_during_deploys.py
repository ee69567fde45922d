"""A missing encryption key and a wait for newer code are not mistaken for each other."""

from __future__ import annotations

from dataclasses import dataclass

import pytest

from relet import App, Context
from tests.support.apps import app_with
from tests.support.waiting import until

OLD_KEY = "o" * 43
NEW_KEY = "n" * 43

pytestmark = pytest.mark.parametrize("url", ["file"], indirect=True)


@dataclass
class Mail:
    text: str


def draft() -> Mail:
    return Mail("hello")


def read(ctx: Context) -> str:
    return ctx.parents[0].result.text


def app_with_keys(url: str, keys: str) -> App:
    return app_with(url, keys=keys, poll="50ms")


def test_result_that_cannot_be_decrypted_is_not_taken_for_one_with_a_new_field(url: str) -> None:
    with app_with_keys(url, NEW_KEY) as writer, app_with_keys(url, OLD_KEY) as reader:
        parent = writer.task(name="draft")(draft).enqueue()
        with writer.worker(slots=1):
            parent.result("30s")
        reader.task(name="draft")(draft)
        job = reader.task(name="read", retry=1)(read).options(after=parent.id).enqueue()
        with reader.worker(slots=1):
            until(lambda: job.attempts)
        assert "this process could not decrypt it" in job.attempts[0].error
        assert job.state == "dead"


def test_why_does_not_blame_the_task_for_a_postponement_whose_reason_it_cannot_decrypt(url: str) -> None:
    with app_with_keys(url, OLD_KEY) as old, app_with_keys(url, OLD_KEY) as new, app_with_keys(url, "") as viewer:
        old.task(name="draft")(draft)
        job = new.enqueue_by_name("draft", {"dry_run": True})
        with old.worker(slots=1):
            until(lambda: job.attempts)
        # The job may have become ready again while the worker stopped.
        old.jobs.snooze(job.id, "1h")
        assert "waits for a worker with newer code" in " ".join(map(str, old.why(job.id)))
        assert "it was postponed, and the reason is encrypted" in " ".join(map(str, viewer.why(job.id)))
