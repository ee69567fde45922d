"""Test how write operations are performed: idempotency keys, separate connections, and auditing of partial progress."""

import asyncio
from collections.abc import Callable, Iterator
from threading import Event

import pytest
from starlette.testclient import TestClient

from relet import App
from relet.errors import StoreUnavailable
from relet.operations import bulk
from relet.operations.bulk import Changes
from relet.operations.operation import Input, Invocation, Operation
from relet.records import Change
from relet.web.perform import perform
from relet.web.problem import HttpProblem
from relet.web.request_pool import RequestPool
from relet.web.visitor import Role, Visitor

ANN = Visitor("ann", Role.OPERATOR, "token")
BOB = Visitor("bob", Role.OPERATOR, "token")
ANN_IN_BROWSER = Visitor("ann", Role.OPERATOR, "browser")
API = "/api/v1"


def changed(name: str) -> Change:
    return Change(id=name, done=True, did="done", state=None, why="")


@pytest.fixture
def pool(app: App) -> Iterator[RequestPool]:
    pool = RequestPool(app)
    yield pool
    pool.close()


def test_concurrent_requests_with_same_idempotency_key_run_once(pool: RequestPool):
    begun, go_on, runs = Event(), Event(), list[int]()

    def slow(_call: Invocation, _given: Input) -> Change:
        runs.append(1)
        begun.set()
        assert go_on.wait(100)
        return changed("it")

    act = Operation("things.do", "POST", "/things", Role.OPERATOR, slow)

    async def ask() -> None:
        first = asyncio.create_task(perform(pool, act, ANN, Input(), key="k"))
        assert await asyncio.to_thread(begun.wait, 100)
        with pytest.raises(HttpProblem, match="still in progress") as refused:
            await perform(pool, act, ANN, Input(), key="k")
        assert (refused.value.status, refused.value.headers) == (409, {"Retry-After": "1"})
        go_on.set()
        assert await first == await perform(pool, act, ANN, Input(), key="k")

    asyncio.run(ask())
    assert runs == [1]


def test_idempotency_keys_of_different_callers_do_not_collide(pool: RequestPool):
    runs = list[str]()

    def note(call: Invocation, _given: Input) -> Change:
        runs.append(f"{call.visitor.via} {call.visitor.name}")
        return changed(str(len(runs)))

    act = Operation("things.do", "POST", "/things", Role.OPERATOR, note)

    async def ask() -> None:
        for _ in range(2):
            answers = [await perform(pool, act, who, Input(), key="1") for who in (ANN, BOB, ANN_IN_BROWSER)]
            assert len(set(answers)) == 3
        with pytest.raises(HttpProblem, match="already used for a request"):
            await perform(pool, Operation("things.undo", "POST", "/un", Role.OPERATOR, note), BOB, Input(), key="1")

    asyncio.run(ask())
    assert runs == ["token ann", "token bob", "browser ann"]


def test_two_clients_with_same_idempotency_key_each_enqueue_a_job(
    closed_site: TestClient, bearer: Callable[..., dict[str, str]]
):
    jobs = [
        closed_site.post(
            f"{API}/jobs",
            json={"task": "mail.send", "args": {"to": "x"}},
            headers={**bearer("operator", name=name), "idempotency-key": "1"},
        ).json()
        for name in ("ann", "bob")
    ]
    assert len({str(job) for job in jobs}) == 2
    assert len(closed_site.get(f"{API}/jobs", headers=bearer("viewer")).json()["jobs"]) == 2


def test_failed_request_can_be_retried_with_same_idempotency_key(pool: RequestPool):
    runs = list[int]()

    def fails_once(_call: Invocation, _given: Input) -> Change:
        runs.append(1)
        if len(runs) == 1:
            raise StoreUnavailable("It went away.")
        return changed("it")

    act = Operation("things.do", "POST", "/things", Role.OPERATOR, fails_once)

    async def ask() -> None:
        with pytest.raises(StoreUnavailable):
            await perform(pool, act, ANN, Input(), key="k")
        first = await perform(pool, act, ANN, Input(), key="k")
        assert await perform(pool, act, ANN, Input(), key="k") == first

    asyncio.run(ask())
    assert runs == [1, 1]


def test_audit_log_records_how_many_items_were_changed_when_a_bulk_action_fails_halfway(app: App, pool: RequestPool):
    def many(call: Invocation, _given: Input) -> Changes:
        with bulk.counting(call) as count:
            count(2)
            raise StoreUnavailable("It went away.")

    act = Operation("things.change", "POST", "/things", Role.OPERATOR, many)
    with pytest.raises(
        StoreUnavailable, match=r"^2 of the selected items were changed, and those changes are saved\. .* It went away"
    ):
        asyncio.run(perform(pool, act, ANN, Input()))
    with app._shared_store.use() as store:
        (row,) = store.audits()
    assert row.done == 2
    assert row.outcome is not None
    assert row.outcome.startswith("failed")


def test_api_request_is_not_blocked_while_the_app_is_using_its_shared_database_connection(
    app: App, open_site: TestClient
):
    with app._shared_store.use():
        assert open_site.post(f"{API}/queues/email/pause", json={}).status_code == 200
        assert open_site.post(f"{API}/jobs", json={"task": "mail.send", "args": {"to": "ann"}}).status_code == 201
    assert app.queues["email"].status().paused_by == "local"


def test_bulk_request_without_job_ids_or_a_filter_is_rejected(app: App, open_site: TestClient):
    job = app.enqueue_by_name("mail.send", {"to": "ann"})
    for path in ("jobs/cancel", "jobs/delete", "jobs/again", "dead/retry", "dead/resolve", "dead/delete"):
        refused = open_site.post(f"{API}/{path}", json={})
        assert (refused.status_code, refused.json()["detail"][:21]) == (400, "Nothing was selected,"), path
    assert open_site.post(f"{API}/jobs/snooze", json={"due": "1h"}).status_code == 400
    assert job.info().state == "ready"
    assert open_site.post(f"{API}/jobs/cancel", json={"all": True}).json()["done"] == 1
