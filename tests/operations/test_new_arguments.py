"""When a dead letter is retried with new arguments, they are validated against the task's signature."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any
from uuid import UUID

import pytest
from starlette.testclient import TestClient

from relet import App
from relet.errors import PayloadError
from tests.app.work import work_off


@pytest.fixture
def app(shared_url: str) -> Iterator[App]:
    with App(shared_url) as made:

        @made.task(name="ship", retry=1)
        def ship(to: str, weight: int = 1) -> str:
            raise OSError("no ship")

        yield made


@pytest.fixture
def site(app: App) -> Iterator[TestClient]:
    with TestClient(app.dashboard(open_to_all=True), base_url="http://localhost") as client:
        yield client


def bury(app: App, *arguments: dict[str, Any]) -> list[UUID]:
    found = [app.enqueue_by_name("ship", one).id for one in arguments]
    work_off(app)
    return found


def args_of(app: App, job_id: UUID) -> dict[str, Any]:
    (found,) = [job for job in app.jobs.list() if job.id == job_id]
    return found.args


def test_retry_converts_new_string_arguments_to_their_declared_types(app: App, site: TestClient) -> None:
    (one,) = bury(app, {"to": "ann"})
    said = {"words": {"to": "0047", "weight": "2"}}
    assert site.post(f"/api/v1/dead/{one}/retry", json=said).is_success
    assert args_of(app, one) == {"to": "0047", "weight": 2}


def test_arguments_can_be_removed_or_replaced_when_a_dead_job_is_retried(app: App, site: TestClient) -> None:
    one, other = bury(app, {"to": "ann", "weight": 3}, {"to": "bob", "weight": 3})
    assert site.post(f"/api/v1/dead/{one}/retry", json={"unset": ["weight"]}).is_success
    assert site.post(f"/api/v1/dead/{other}/retry", json={"args": {"to": "eve"}}).is_success
    assert [args_of(app, job_id) for job_id in (one, other)] == [{"to": "ann"}, {"to": "eve"}]


def test_invalid_arguments_are_rejected_and_nothing_is_retried(app: App, site: TestClient) -> None:
    one, other = bury(app, {"to": "ann"}, {"to": "bob"})
    for wrong in ({"patch": {"wrong": "x"}}, {"words": {"weight": "much"}}, {"args": {}}):
        assert site.post(f"/api/v1/dead/{one}/retry", json=wrong).status_code == 422, wrong
    assert site.post(f"/api/v1/dead/{one}/retry", json={"unset": ["colour"]}).status_code == 409
    assert site.post("/api/v1/dead/retry", json={"all": True, "patch": {"wrong": "x"}}).status_code == 422
    with pytest.raises(PayloadError, match="no parameter wrong"):
        app.dead.retry_all(patch={"wrong": "x"})
    assert {dead.id for dead in app.dead.list()} == {one, other}


def test_a_bulk_retry_that_removes_an_argument_skips_jobs_that_do_not_have_that_argument(
    app: App, site: TestClient
) -> None:
    heavy, light = bury(app, {"to": "ann", "weight": 3}, {"to": "bob"})
    answer = site.post("/api/v1/dead/retry", json={"all": True, "unset": ["weight"]}).json()
    assert (answer["matched"], answer["done"], [one["id"] for one in answer["refused"]]) == (2, 1, [str(light)])
    assert args_of(app, heavy) == {"to": "ann"}


def test_unserializable_argument_is_rejected(app: App) -> None:
    class Odd:
        """A value that cannot be serialized as a job argument."""

    (one,) = bury(app, {"to": "ann"})
    with pytest.raises(PayloadError):
        app.dead.retry(one, patch={"to": Odd()})
    assert app.dead.count() == 1
