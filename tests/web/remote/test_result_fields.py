"""Test results with undeclared fields, which remote workers write or read."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

import msgspec
import pytest
from starlette.testclient import TestClient

from relet import App, Context, Flow, chain, group
from relet.testing import Harness
from relet.web.remote_routes import RemoteWorkerRoutes
from relet.web.site import make_site
from tests.work.flows.conftest import *  # noqa: F403  the harness on both engines

RemoteWorker = Callable[[str, Any], int]


@pytest.fixture
def work(app: App, t: Harness, monkeypatch: pytest.MonkeyPatch) -> Iterator[RemoteWorker]:
    """Yield a function that answers a task's ready jobs with one result over HTTP, and returns their number."""
    # The harness does the maintenance. The server's thread would create partitions meanwhile, which can deadlock with a
    # read. A real worker repeats that read, but the harness does not.
    monkeypatch.setattr(RemoteWorkerRoutes, "_ensure_maintenance", lambda _: None)
    with TestClient(make_site(app, open_to_all=True).asgi) as client:

        def answer(task: str, result: Any) -> int:
            session = client.post("/api/v1/turns", json={"worker": "node", "tasks": [task]}).json()["session"]
            jobs = client.post(f"/api/v1/turns/{session}", json={"take": 10, "holding": []}).json()["jobs"]
            done = [{"job": job["job"], "claim": job["claim"], "result": result} for job in jobs]
            client.post(f"/api/v1/turns/{session}", json={"done": done}).raise_for_status()
            return len(jobs)

        yield answer


@dataclass
class User:
    id: int


def fetch() -> User: ...


@pytest.mark.parametrize("reader", ["flow", "chain", "group", "parents"])
def test_extra_key_in_a_remote_result_does_not_delay_its_reader(app: App, t: Harness, work: RemoteWorker, reader: str):
    remote = app.task(name="fetch", executor="remote")(fetch)

    @app.task
    def in_flow(flow: Flow) -> int:
        return flow.run(remote.call()).id

    @app.task
    def in_chain(user: User) -> int:
        return user.id

    @app.task
    def in_group(users: list[User]) -> int:
        return users[0].id

    @app.task
    def from_parents(ctx: Context) -> int:
        return ctx.parents[0].result.id

    job = {
        "flow": in_flow.enqueue,
        "chain": lambda: chain(remote.call(), in_chain.partial()).enqueue()[-1],
        "group": lambda: chain(group(remote.call()), in_group.partial()).enqueue()[-1],
        "parents": lambda: from_parents.options(after=remote.enqueue()).enqueue(),
    }[reader]()
    if reader == "flow":
        t.run_at_most({in_flow: 1, remote: 0})
    assert work("fetch", {"id": 1, "etag": "x"}) == 1
    t.run_until_idle()
    assert (job.info().result, job.info().releases, job.logs) == (1, 0, [])


def test_old_server_postpones_a_remote_job_whose_parent_has_a_forbidden_field(app: App, work: RemoteWorker):
    @dataclass
    class NewUser(User):
        is_admin: bool

    class StrictUser(msgspec.Struct, forbid_unknown_fields=True):
        id: int

    def old_fetch() -> StrictUser: ...

    def new_fetch() -> NewUser: ...

    def greet(ctx: Context) -> None: ...

    parent = app.task(name="fetch", executor="remote")(new_fetch).enqueue()
    job = app.task(name="greet", executor="remote")(greet).options(after=parent).enqueue()
    work("fetch", {"id": 1, "is_admin": True})
    del app.tasks["fetch"]
    app.task(name="fetch", executor="remote")(old_fetch)
    assert work("greet", None) == 0
    assert "the field is_admin in the result of fetch" in job.info().error
