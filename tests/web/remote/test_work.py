"""Test `POST /work`, where the server manages the session and the worker keeps only a cursor.

Requests alternate between two servers.
"""

from typing import Any

import pytest

from tests.store.conftest import *  # noqa: F403  the store fixtures
from tests.web.remote.test_turns import Site, of, site  # noqa: F401  a fixture

pytestmark = pytest.mark.parametrize("engine", ["file", pytest.param("postgres", marks=pytest.mark.slow)])


class Client:
    """A worker with two slots and a lease of 100 s."""

    def __init__(self, at: Site) -> None:
        self.site, self.cursor = at, ""
        assert self.ask()["jobs"] == []

    def ask(self, *done: Any, lost: bool = False, **more: Any) -> Any:
        me = {"worker": "go", "tasks": ["resize"], "slots": 2, "lease": 100}
        answer = self.site.post("/work", **(me | more), cursor=self.cursor, done=done)
        self.cursor = self.cursor if lost else answer["cursor"]
        return answer


@pytest.fixture
def client(site: Site, monkeypatch: pytest.MonkeyPatch) -> Client:  # noqa: F811
    monkeypatch.setattr("relet.web.remote.cursor.IDLE_WAIT_S", 0)
    return Client(site)


def leases(answer: Any, *jobs: Any) -> list[int]:
    assert len(answer["leases"]) == len(jobs)
    return [round(answer["leases"][f"{one['job']}/{one['claim']}"], -1) for one in jobs]


@pytest.mark.slow
def test_lost_responses_neither_lose_jobs_nor_duplicate_results(client: Client):
    app = client.site.app
    first, *_ = app.enqueue_many([client.site.resize.call(str(n)) for n in range(3)])
    lost = client.ask(lost=True)["jobs"]
    one, two = client.ask()["jobs"]
    assert ([one, two], client.ask()["jobs"]) == (lost, [])
    answer = client.ask(of(one, result="a"), lost=True)
    again = client.ask(of(one, result="b"))
    assert (answer["answers"], again["answers"], first.result(1)) == (["accepted"], ["replayed"], "a")
    assert again["jobs"] == answer["jobs"]
    assert leases(again, two, *again["jobs"]) == [90, 90]
    assert [(each.done, each.held) for each in app.workers.list()] == [(1, 2)]


def test_timeout_or_cancellation_shortens_the_lease_of_a_remote_job(client: Client):
    timed, cancelled = (client.site.resize.options(timeout=t, max_attempts=1).enqueue("a") for t in (50, 500))
    one, two = (answer := client.ask())["jobs"]
    assert leases(answer, one, two) == [50, 90]
    cancelled.cancel()
    client.site.advance(20)
    assert leases(client.ask(), one, two) == [30, 0]
    client.site.advance(31)
    assert leases(client.ask(*(of(each, error="aborted", aborted=True) for each in (one, two)))) == []
    assert (timed.attempts[0].outcome, cancelled.state) == ("timeout", "cancelled")


@pytest.mark.slow
def test_job_aborted_by_a_disconnected_worker_does_not_use_an_attempt(client: Client):
    ended, aborted = (client.site.resize.options(max_attempts=1).enqueue(path) for path in "ab")
    one, two = client.ask()["jobs"]
    client.site.advance(95)
    answer = client.ask(of(one, result="a"), of(two, error="aborted", aborted=True))
    (anew,) = answer["jobs"] or client.ask()["jobs"]
    assert client.ask(of(anew, result="b"))["answers"] == ["accepted"]
    assert (ended.result(1), aborted.result(1), aborted.attempts[0].outcome) == ("a", "b", "release")


def test_result_is_ignored_after_the_worker_has_lost_its_lease(client: Client):
    job = client.site.resize.enqueue("a")
    (late,) = client.ask()["jobs"]
    client.site.advance(101)
    assert client.site.store.reclaim_expired()
    assert (client.ask(of(late, result="late"))["answers"], job.state) == ([], "ready")
    (anew,) = client.ask()["jobs"]
    assert (client.ask(of(anew, result="a"))["answers"], job.result(1)) == (["accepted"], "a")


@pytest.mark.slow
@pytest.mark.parametrize("how", ["itself", "drain", "stop"])
def test_stop_command_is_repeated_if_the_worker_missed_the_first_response(client: Client, how: str):
    app, more = client.site.app, {"drain": how == "itself"}
    job = client.site.resize.enqueue("a")
    (held,) = client.ask()["jobs"]
    waiting, done = client.site.resize.enqueue("b"), []
    if how != "itself":
        getattr(app.workers, how)(app.workers.list()[0].id)
    if how != "stop":
        answer, done = client.ask(**more), [of(held, result="a")]
        assert (answer["go"], leases(answer, held)) == (None, [90])
    assert [client.ask(*done, lost=True, **more)["go"] for _ in range(2)] == ["stop", "stop"]
    assert (job.state, waiting.state) == ("ready" if how == "stop" else "succeeded", "ready")
    assert client.site.bed.rows("select count(*), count(ended_at) from relet.session")[0] == (1, 1)


def test_invalid_cursor_from_a_remote_worker_is_rejected(client: Client):
    """An empty bearer token, in contrast, is ignored."""
    for cursor in ("é", "abc", "abcd"):
        assert "cursor" in client.site.post("/work", 400, worker="go", tasks=["resize"], cursor=cursor)["detail"]
    # The example clients send this header when RELET_TOKEN is not set.
    client.site.headers = {"authorization": "Bearer"}
    assert client.ask()["go"] is None


@pytest.mark.slow
def test_remote_job_that_exceeds_its_timeout_and_grace_period_frees_its_worker_slot(client: Client):
    for path in "ab":
        client.site.resize.options(timeout=10, max_attempts=1).enqueue(path)
    hung = client.ask()["jobs"]
    waiting = client.site.resize.enqueue("c")
    client.site.advance(15)
    answer = client.ask()
    assert (answer["jobs"], answer["abandoned"]) == ([], [])
    client.site.advance(20)
    answer = client.ask()
    (started,) = answer["jobs"]
    assert answer["abandoned"] == [f"{one['job']}/{one['claim']}" for one in hung]
    assert leases(answer, *hung, started) == [0, 0, 90]
    assert client.ask(of(started, result="c"), drain=True)["go"] == "stop"
    assert waiting.result(1) == "c"


@pytest.mark.slow
def test_running_remote_worker_gets_jobs_of_a_task_that_is_added_to_the_server_later(client: Client):
    app = client.site.app
    client.cursor, newer = "", {"tasks": ["resize", "crop"]}
    assert "no task 'crop'" in client.ask(**newer)["warnings"][0]
    client.site.resize.enqueue("a")
    (running,) = client.ask(**newer)["jobs"]

    @app.task(name="crop", executor="remote", queue="crops")
    def crop() -> None: ...

    crop.enqueue()
    answer = client.ask(**newer)
    (added,) = answer["jobs"]
    assert (added["task"], answer["warnings"], leases(answer, running, added)) == ("crop", [], [90, 90])
    assert ["crops", "images"] in [list(worker.queues) for worker in app.workers.list()]


def test_remote_worker_cannot_claim_jobs_from_forbidden_queues_or_python_tasks(client: Client):
    app = client.site.app
    token = app.tokens.add("go", role="operator", scopes=["turns.take", "turns.queue.images"]).token
    client.site.headers = {"authorization": f"Bearer {token}"}
    client.cursor, newer = "", {"tasks": ["resize", "crop", "local"]}
    client.ask(**newer)
    app.task(name="crop", executor="remote", queue="crops")(lambda: None).enqueue()
    app.task(name="local", queue="images")(lambda: None).enqueue()
    answer = client.ask(**newer)
    assert answer["jobs"] == []
    assert "turns.queue.crops" in answer["warnings"][0]
    assert "run by Python workers" in answer["warnings"][1]


def test_remote_worker_gets_503_if_the_server_knows_none_of_its_tasks(client: Client):
    assert "Did you mean 'resize'?" in client.site.post("/work", 503, worker="new", tasks=["resiez"])["detail"]
    assert [worker.name for worker in client.site.app.workers.list()] == ["go"]
