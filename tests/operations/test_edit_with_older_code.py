"""A process with older code must not drop a field when an operator changes a job's arguments."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from datetime import datetime
from typing import Any
from zoneinfo import ZoneInfo

import pytest
from pydantic import BaseModel, ConfigDict

from relet import App, Job, Reject
from relet.testing import Harness, relet_test

NOON = datetime(2030, 1, 31, 12, tzinfo=ZoneInfo("Europe/Oslo"))


class OldMail(BaseModel):
    model_config = ConfigDict(extra="ignore")
    text: str


class NewMail(OldMail):
    dry_run: bool = False
    send_at: datetime | None = None


def old_send(mails: list[OldMail], account: int) -> str:
    return "sent"


def new_send(mails: list[NewMail], account: int) -> str:
    if account == 0:
        raise Reject("there is no such account")
    (mail,) = mails
    return f"{mail.text} dry_run={mail.dry_run} zone={mail.send_at and mail.send_at.tzinfo}"


def deploy(app: App, function: Callable[..., Any]) -> Any:
    app.tasks.clear()
    return app.task(name="send")(function)


def retry(app: App, job: Job[Any], patch: dict[str, Any]) -> Job[Any]:
    app.dead.retry(job.id, patch=patch)
    return job


def retry_all(app: App, job: Job[Any], patch: dict[str, Any]) -> Job[Any]:
    app.dead.retry_all(patch=patch)
    return job


def again(app: App, job: Job[Any], patch: dict[str, Any]) -> Job[Any]:
    return app.jobs.again(job.id, patch=patch)


@pytest.fixture
def harness() -> Iterator[Harness]:
    with App() as app, relet_test(app) as made:
        yield made


@pytest.mark.parametrize("action", [retry, retry_all, again])
@pytest.mark.parametrize(
    ("patch", "result"),
    [
        ({"account": 7}, "hello dry_run=True zone=Europe/Oslo"),
        ({"account": 7, "mails": [{"text": "edited", "dry_run": True}]}, "edited dry_run=True zone=None"),
    ],
)
def test_changing_arguments_keeps_a_field_that_the_old_model_ignores(
    harness: Harness, action: Callable[..., Job[Any]], patch: dict[str, Any], result: str
) -> None:
    app = harness.app
    dead = deploy(app, new_send).enqueue([NewMail(text="hello", dry_run=True, send_at=NOON)], 0)
    harness.run_until_idle()
    deploy(app, old_send)
    job = action(app, dead, patch)
    deploy(app, new_send)
    harness.run_until_idle()
    assert job.info().result == result
