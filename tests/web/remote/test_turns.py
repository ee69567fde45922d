"""Test the HTTP protocol for remote workers on SQLite and PostgreSQL, with a manual clock.

Requests alternate between two servers.
"""

import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from decimal import Decimal
from itertools import cycle
from typing import Any

import jsonschema_rs
import pydantic
import pytest
from starlette.testclient import TestClient

from relet import App, Breaker, Context, Flow, Retry
from relet.clock import ManualClock
from relet.errors import DefinitionError
from relet.operations.tokens import make_token
from relet.runtime.events import silent
from relet.settings import Settings
from relet.web.remote.maintenance import ReclaimWhenReachable
from relet.web.site import make_site
from relet.web.visitor import Role
from tests.store.beds import Bed
from tests.store.conftest import *  # noqa: F403  the store fixtures
from tests.support.units import SECOND
from tests.support.waiting import until

pytestmark = pytest.mark.parametrize("engine", ["file", pytest.param("postgres", marks=pytest.mark.slow)])

API = "/api/v1"


class Site:
    """An app with a remote task, and two servers."""

    def __init__(self, bed: Bed, stack: ExitStack, **settings: str) -> None:
        self.bed, self.store = bed, bed.open()
        self.app = app = stack.enter_context(
            App(settings=Settings.load({"url": bed.url, **settings}), clock=getattr(bed, "clock", None))
        )
        self.resize = self.task(name="resize", retry=Retry(2, "fixed", first="10s"))
        self.servers = cycle([stack.enter_context(TestClient(make_site(app, open_to_all=True).asgi)) for _ in range(2)])
        self.headers: dict[str, str] = {}

    def task(self, **options: Any):
        def resize(path: str, width: int = 800) -> str: ...

        return self.app.task(executor="remote", queue="images", **options)(resize)

    def post(self, path: str, status: int = 200, **body: Any) -> Any:
        answer = next(self.servers).post(API + path, content=json.dumps(body), headers=self.headers)
        assert answer.status_code == status, answer.text
        return answer.json()

    def open(self, task: str = "resize", **more: Any) -> str:
        return "/turns/" + self.post("/turns", 201, worker="node", tasks=[task], **more)["session"]

    def take(self, session: str, *held: Any, take: int = 10, **more: Any) -> list[Any]:
        return self.post(session, holding=[[one["job"], one["claim"]] for one in held], take=take, **more)["jobs"]

    def done(self, session: str, job: Any, **report: Any) -> str:
        return self.post(session, done=[of(job, **report)])["answers"][0]

    def advance(self, seconds: int) -> None:
        self.bed.advance(seconds * SECOND)

    def promote(self) -> None:
        """Promote the due jobs. A server's maintenance thread may have locked some, so wait for its commit too."""
        self.store.promote(100)
        until(lambda: not self.bed.rows(f"select 1 from relet.scheduled where run_at <= {self.store.now()}"))


def of(job: Any, **more: Any) -> dict[str, Any]:
    return {"job": job["job"], "claim": job["claim"], **more}


@pytest.fixture
def site(bed: Bed) -> Iterator[Site]:
    with ExitStack() as stack:
        yield Site(bed, stack)


def test_remote_worker_can_take_a_job_and_return_its_result(site: Site):
    """Only the first result that it sends is saved."""
    path = "https://ann:hunter2@cdn/" + "ä" * 20_000
    job, session = site.resize.options(tags={"a": "b"}, timeout=30).enqueue(path), site.open()
    (got,) = site.take(session)
    assert (got["args"], got["attempt"], got["timeout"], got["tags"]) == (
        {"path": path, "width": 800},
        1,
        30,
        {"a": "b"},
    )
    assert site.post(session, done=[of(got, result="one"), of(got, result="two")])["answers"] == [
        "accepted",
        "replayed",
    ]
    assert site.done(session, got, error="three") == "replayed"
    assert job.result(1) == "one"
    assert [(one.name, one.done, one.failed) for one in site.app.workers.list()] == [("node", 1, 0)]
    assert site.bed.rows("select count(*) from relet.audit")[0][0] == 0


@pytest.mark.slow
def test_lost_response_does_not_make_a_remote_worker_exceed_its_concurrency(site: Site):
    site.app.enqueue_many([site.resize.call(str(n)) for n in range(5)])
    session = site.open(slots=3)
    lost = site.take(session)
    assert len(lost) == 3
    assert site.take(session) == lost == site.take(session)
    assert site.take(session, *lost[:2]) == lost[2:]
    assert site.take(session, *lost) == []
    assert [one["args"]["path"] for one in site.take(session, *lost, done=[of(lost[0], result="")])] == ["3"]


@pytest.mark.slow
def test_remote_worker_can_renew_an_expired_lease_only_until_its_job_is_requeued(site: Site):
    job, first = site.resize.enqueue("a"), site.open(lease=10)
    (old,) = site.take(first)
    site.advance(11)
    site.post(first)
    assert site.store.reclaim_expired() == []
    site.advance(11)
    site.store.reclaim_expired()
    second = site.open()
    (new,) = site.take(second)
    assert (new["claim"], new["attempt"]) == (2, 1)
    assert site.post(first, 409, done=[of(old, result="late")])["type"].endswith(":lease-lost")
    assert site.done(second, old, result="late") == site.done(site.open(), new, result="stranger") == "fenced"
    assert site.done(second, new, result="new") == "accepted"
    assert job.result(1) == "new"


def test_server_gives_workers_time_to_renew_their_leases_after_its_own_downtime(site: Site):
    job, clock = site.resize.enqueue("a"), ManualClock()
    site.take(site.open(lease=10))
    chore = ReclaimWhenReachable(3 * SECOND, clock, lambda again: None, silent)
    site.advance(60)
    for seconds, state in ((60, "running"), (2, "running"), (1, "ready")):
        clock.advance(seconds * SECOND)
        chore.run(site.store)
        assert job.state == state


@pytest.mark.slow
def test_job_that_fails_on_a_remote_worker_is_retried_even_when_no_python_worker_is_running(site: Site):
    dead: list[Any] = []
    site.app._dead_hooks.add(None, dead.append)
    job, session = site.resize.enqueue("a"), site.open()
    site.done(session, site.take(session)[0], error="boom")
    assert site.take(session) == []
    site.advance(10)
    (again,) = site.take(session, wait=20)
    assert again["attempt"] == 2
    site.done(session, again, error="boom", stack="at resize.js:1")
    assert until(lambda: dead)[0].id == job.id
    assert job.attempts[-1].stack == "at resize.js:1"


@pytest.mark.slow
def test_malformed_result_or_error_for_one_job_does_not_affect_other_jobs_in_the_same_request(site: Site):
    cases = [
        ({"result": "fine"}, "succeeded", 0),
        ({"error": "x", "retry": False}, "dead", 1),
        ({"error": "x", "retry": "30s"}, "scheduled", 1),
        ({"error": "x", "retry": "soon"}, "scheduled", 1),
        ({"error": "x", "retry": 1e300}, "scheduled", 1),
        ({"error": "\0\ud83d" * 9000, "stack": "\0"}, "scheduled", 1),
        ({"snooze": 30}, "scheduled", 0),
        ({"release": True}, "ready", 0),
        *[({"result": odd}, "dead", 1) for odd in (7, None, "\ud83d", float("nan"), "x" * 300_000)],
    ]
    jobs, session = site.app.enqueue_many([site.resize.call("a") for _ in cases]), site.open(slots=20)
    site.post(session, done=[of(got, **case[0]) for got, case in zip(site.take(session, take=20), cases, strict=True)])
    assert [(job.state, job.info().attempts) for job in jobs] == [case[1:] for case in cases]


def test_timed_out_job_fails_if_its_worker_ignores_the_cancel_request(site: Site):
    job, session = site.resize.options(timeout=5, max_attempts=1).enqueue("a"), site.open()
    (got,) = site.take(session)
    site.advance(5)
    assert site.post(session)["cancel"] == [of(got, reason="ran into its timeout")]
    assert job.state == "running"
    site.advance(60)
    assert site.post(session, holding=[[got["job"], 1]])["cancel"] == [of(got, reason="this claim has ended")]
    assert site.done(session, got, result="late") == "fenced"
    assert (job.state, job.attempts[0].outcome) == ("dead", "timeout")


@pytest.mark.slow
def test_cancellation_completes_when_the_worker_stops_the_job_or_runs_out_of_time(site: Site):
    jobs, session = [site.resize.enqueue(path) for path in "ab"], site.open()
    obeys, _ = site.take(session)
    for job in jobs:
        job.cancel("not needed", grace=5)
    assert [one["reason"] for one in site.post(session)["cancel"]] == ["not needed"] * 2
    site.done(session, obeys, error="AbortError")
    assert [job.state for job in jobs] == ["cancelled", "running"]
    site.advance(5)
    site.post(session)
    assert jobs[1].state == "cancelled"


@pytest.mark.slow
def test_log_lines_and_usage_figures_that_a_worker_sends_twice_are_saved_only_once(site: Site):
    job, session = site.resize.enqueue("a"), site.open()
    (got,) = site.take(session)
    say = [of(got, percent=40, message="half"), of(got, n=0, log="one", usage={"pages": 2}), of(got, n=1, cost="0.25")]
    site.post(session, say=say)
    assert job.progress == (40, "half")
    site.post(
        session, say=[*say, of(got, n=2, log="two", llm={"model": "own", "input_tokens": 9})], done=[of(got, result="")]
    )
    assert [line.message for line in job.logs] == ["one", "two"]
    assert [one.kind for one in job.usage] == ["pages", "cost", "input_tokens", "unpriced"]
    assert job.cost["USD"] == Decimal("0.25")


def test_usage_that_is_sent_again_beside_other_updates_counts_once(site: Site):
    job, session = site.resize.enqueue("a"), site.open()
    (got,) = site.take(session)
    for numbers in ((0, 1), (1, 2)):
        site.post(session, say=[of(got, n=n, usage={"pages": 1}) for n in numbers])
    assert job.cost["pages"] == 3


def test_remote_workers_obey_expiry_queue_limits_and_required_capabilities(site: Site):
    site.app.queue("images", concurrency=2)
    expired = site.resize.options(expires=1).enqueue("old")
    site.resize.options(requires={"gpu": "a100"}).enqueue("gpu")
    site.advance(2)
    assert site.take(site.open()) == []
    assert expired.state == "cancelled"
    site.app.enqueue_many([site.resize.call(path) for path in "abc"])
    assert [one["args"]["path"] for one in site.take(site.open(offers={"gpu": "a100"}))] == ["gpu", "a"]
    assert site.take(site.open()) == []


def test_circuit_breaker_opens_and_recovers_for_remote_jobs(site: Site):
    task = site.task(name="guarded", retry=1, breaker=Breaker(failures=2, cool="30s"))
    site.app.enqueue_many([task.call(path) for path in "abcde"])
    session = site.open("guarded")
    assert site.take(session, done=[of(one, error="down") for one in site.take(session, take=2)]) == []
    site.advance(31)
    (probe,) = site.take(session)
    assert site.take(session, probe) == []
    assert len(site.take(session, done=[of(probe, result="")])) == 2


@dataclass
class Size:
    width: int


@pytest.mark.slow
def test_python_workers_and_remote_workers_cannot_take_jobs_meant_for_each_other(site: Site):
    @site.app.task(name="measure", queue="images")
    def measure() -> Size:
        return Size(3)

    @site.app.task(name="draw", executor="remote")
    def draw(ctx: Context) -> Size: ...

    left = site.resize.enqueue("a")
    child = draw.options(after=(parent := measure.enqueue())).enqueue()
    with site.app.worker():
        parent.result(20)
        site.post(f"/turns/{site.app.workers.list()[0].id}", 409)
    assert left.info().claims == 0
    assert "a remote worker for resize" in next(site.servers).get(f"{API}/jobs/{left.id}/why").text
    assert "executor='remote'" in site.post("/turns", 400, worker="w", tasks=["measure"])["detail"]
    (got,) = site.take(session := site.open("draw"))
    site.done(session, got, result=got["parents"][0]["result"])
    assert child.result(1) == Size(3)


def test_draining_worker_gets_no_new_jobs_and_its_unfinished_jobs_are_requeued_when_it_leaves(site: Site):
    jobs, session = [site.resize.enqueue(path) for path in "ab"], site.open()
    (got,) = site.take(session, take=1)
    site.app.workers.drain("node")
    assert site.take(session, got) == []
    assert site.post(session)["go"] == "drain"
    assert [next(site.servers).delete(API + session).json()["returned"] for _ in range(2)] == [1, 0]
    assert [(job.state, job.info().attempts) for job in jobs] == [("ready", 0)] * 2


def test_long_polling_worker_receives_a_job_as_soon_as_it_is_enqueued(site: Site, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr("relet.web.remote.turn.POLL_INTERVAL_US", 60 * SECOND)
    first, session = site.resize.enqueue("a"), site.open()
    (got,) = site.take(session)
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(site.post, session, done=[of(got, result="")], holding=None, take=1, wait=30)
        first.result(20)
        job = site.resize.enqueue("b")
        answer = waiting.result(25)
    assert (answer["answers"], answer["jobs"][0]["job"]) == (["accepted"], str(job.id))


@pytest.mark.slow
def test_worker_token_is_limited_to_its_queues(site: Site):
    def use(role: Role, *scopes: str) -> None:
        site.headers = {"authorization": f"Bearer {make_token(site.store, 'w', role, 'ann', scopes=scopes).text}"}

    use(Role.OPERATOR, "turns.take", "turns.queue.images")
    site.post(session := site.open())
    for rights in ((Role.VIEWER, "*"), (Role.OPERATOR, "jobs.*"), (Role.OPERATOR, "turns.take", "turns.queue.mail")):
        use(*rights)
        site.post("/turns", 403, worker="w", tasks=["resize"])
        site.post(session, 403)
        assert next(site.servers).delete(API + session, headers=site.headers).status_code == 403
    with TestClient(make_site(site.app).asgi) as closed:
        assert closed.post(API + session).status_code == 401


def test_invalid_requests_get_explanatory_errors(site: Site):
    job, session = site.resize.enqueue("a"), site.open()
    (got,) = site.take(session)
    for path, body, said in (
        ("/turns", {"worker": "w", "tasks": ["resiez"]}, "Did you mean 'resize'?"),
        ("/turns", {"worker": "\ud83d", "tasks": ["resize"]}, ""),
        ("/turns/undefined", {}, "session"),
        (session, {"\ud83d": 1}, ""),
        (session, {"take": 1}, "lacks the field `holding`"),
        (session, {"done": [of(got, result="a", error="b")]}, "only one of"),
        (session, {"say": [of(got, log="a")]}, "sequence number in the field `n`"),
        (session, {"say": [of(got, n=0, usage={"pages": -1})], "done": [of(got, result="")]}, "pages"),
    ):
        assert said in site.post(path, 400, **body)["detail"]
    assert job.state == "running"
    with pytest.raises(DefinitionError, match="continuous"):
        site.app.routine(continuous=True, executor="remote", name="loop")(lambda: None)


class Order(pydantic.BaseModel):
    size: Size


def test_tasks_are_listed_with_json_schemas(site: Site):
    @site.app.task(name="a", executor="remote")
    def _(order: Order, note: str = "") -> Size: ...

    task = next(site.servers).get(API + "/tasks").json()["tasks"][0]
    assert task["remote"]
    assert jsonschema_rs.is_valid(task["args_schema"], {"order": {"size": {"width": 1}}})
    assert not jsonschema_rs.is_valid(task["args_schema"], {"order": {"size": {"width": "wide"}}})
    assert not jsonschema_rs.is_valid(task["result_schema"], {})


@pytest.mark.slow
def test_jobs_with_the_same_order_key_run_one_at_a_time_even_after_a_worker_loses_its_lease(site: Site):
    task = site.task(name="ordered", order="{path}")
    site.app.enqueue_many([task.call("a", width) for width in (1, 2, 3)])
    assert len(site.take(site.open("ordered", lease=5))) == 1
    session = site.open("ordered")
    assert site.take(session) == []
    site.advance(6)
    site.store.reclaim_expired()
    got = site.take(session)
    for width in (1, 2, 3):
        assert [one["args"]["width"] for one in got] == [width]
        got = site.take(session, done=[of(got[0], result="")])


@pytest.mark.slow
def test_remote_worker_gets_an_encrypted_job_only_from_a_server_that_can_decrypt_it(site: Site):
    with ExitStack() as stack:
        keyed = Site(site.bed, stack, keys="k" * 43, decrypt_role="nobody")
        token = keyed.app.tokens.add("node", role="operator", scopes=["turns.*"]).token
        keyed.headers = {"authorization": f"Bearer {token}"}

        @keyed.app.task(name="draw", executor="remote")
        def draw(ctx: Context) -> None: ...

        job, session = keyed.resize.enqueue("secret"), keyed.open()
        child = draw.options(after=job).enqueue()
        assert (site.take(session), job.info().claims) == ([], 0)
        assert keyed.take(session) == keyed.take(session) != []
        with pytest.raises(AssertionError, match="RELET_KEYS"):  # It would have to write why it gives the job back.
            site.take(session)
        (got,) = keyed.take(session)
        keyed.post(session, say=[of(got, n=0, log="secret")], done=[of(got, result=got["args"]["path"])])
        session = keyed.open("draw")
        assert keyed.take(session)[0]["parents"][0]["result"] == "secret"
        child.cancel("secret")
        assert keyed.post(session)["cancel"][0]["reason"] == "secret"
        assert "secret" not in str(
            [site.bed.rows(f"select * from relet.{one}") for one in ("job", "finished", "log_line")]
        )


@pytest.mark.slow
def test_remote_worker_is_listed_with_the_encryption_keys_of_its_server(site: Site):
    session = site.open()
    with ExitStack() as stack:
        keyed = Site(site.bed, stack, keys="k" * 43)
        assert keyed.app.keys.list()[0].workers_without
        keyed.take(session)
        assert not keyed.app.keys.list()[0].workers_without


@pytest.mark.slow
def test_flow_can_wait_for_a_remote_job_but_cannot_itself_run_on_a_remote_worker(site: Site):
    def publish(flow: Flow) -> str:
        return flow.run(site.resize.call("a"))

    with pytest.raises(DefinitionError, match=r"flow\.run"):
        site.app.task(name="remote", executor="remote")(publish)
    job, session = site.app.task(name="publish")(publish).enqueue(), site.open()
    with site.app.worker(poll="50ms"):
        site.done(session, site.take(session, wait=30)[0], result="small")
        until(lambda: site.advance(1) or job.state == "succeeded", pause=0.25)
    assert job.result(1) == "small"


def test_job_of_a_paused_customer_is_not_sent_to_a_remote_worker(site: Site):
    site.app.customers.hold("a.png", field="args.path")
    held, free = site.resize.enqueue("a.png"), site.resize.enqueue("b.png")
    assert len(site.take(site.open())) == 1
    assert (held.info().state, free.info().state) == ("scheduled", "running")


@pytest.mark.slow
@pytest.mark.parametrize(("bound", "state"), [("expires", "cancelled"), ("deadline", "dead")])
def test_job_past_its_expiry_or_deadline_is_not_sent_to_a_remote_worker(site: Site, bound: str, state: str):
    job = site.task(name="urgent", **{bound: 1}).enqueue("old")
    site.advance(2)
    assert site.take(site.open("urgent")) == []
    assert job.state == state


@pytest.mark.parametrize("report", [{"stack": "at resize.js:1"}, {"retry": "5s"}, {"aborted": True}])
def test_failure_report_from_a_remote_worker_must_include_an_error(site: Site, report: dict[str, Any]):
    job, session = site.resize.enqueue("a"), site.open()
    (got,) = site.take(session)
    assert "`error` is missing" in site.post(session, 400, done=[of(got, **report)])["detail"]
    assert job.state == "running"


def test_worker_request_must_send_its_parameters_as_a_json_object(site: Site):
    session = site.open()
    assert "not in the query" in site.post(f"{session}?take=1", 400)["detail"]
    assert next(site.servers).post(API + session, json=[]).status_code == 400


def test_null_fields_count_as_omitted(site: Site):
    site.resize.enqueue("a")
    assert len(site.take(site.open(), done=None, say=None, wait=None)) == 1


@pytest.mark.parametrize("report", [{"release": True}, {"snooze": 60}, {"error": "stopping", "aborted": True}])
def test_requeuing_or_snoozing_a_job_does_not_open_the_circuit_breaker(site: Site, report: dict[str, Any]):
    task = site.task(name="guarded", breaker=Breaker(failures=1))
    site.app.enqueue_many([task.call(path) for path in "ab"])
    session = site.open("guarded")
    site.done(session, site.take(session, take=1)[0], **report)
    assert "b" in [job["args"]["path"] for job in site.take(session)]


@pytest.mark.slow
def test_circuit_breaker_blocks_only_its_own_queue_until_a_trial_job_succeeds(site: Site):
    site.app.queue("images", breaker=Breaker(failures=1, cool="30s"))
    site.app.enqueue_many([site.resize.call(path) for path in "abcd"])
    session = site.open(queues=["images", "other"])
    site.done(session, site.take(session, take=1)[0], error="down", retry=False)
    site.resize.options(queue="other").enqueue("e")
    (other,) = site.take(session)
    assert other["queue"] == "other"
    site.done(session, other, result="")
    site.advance(31)
    (trial,) = site.take(session)
    assert site.take(session, trial) == []
    assert len(site.take(session, done=[of(trial, result="")])) == 2


def test_remote_workers_share_the_rate_limit_of_a_queue(site: Site):
    site.app.queue("images", rate="1/min")
    site.app.enqueue_many([site.resize.call(path) for path in "abc"])
    assert [len(site.take(site.open())) for _ in range(2)] == [1, 0]
    site.advance(61)
    assert len(site.take(site.open())) == 1


@pytest.mark.parametrize("report", [{"release": True}, {"error": "stopping", "aborted": True}])
def test_repeated_requeue_request_does_not_interrupt_the_next_run(site: Site, report: dict[str, Any]):
    job, session = site.resize.enqueue("a"), site.open()
    (got,) = site.take(session)
    assert [site.done(session, got, **report) for _ in range(2)] == ["accepted", "replayed"]
    site.take(site.open())
    site.post(session, done=[of(got, **report)], say=[of(got, n=0, log="late")])
    assert (job.state, list(job.logs)) == ("running", [])


def test_result_sent_twice_is_acknowledged_as_a_duplicate(site: Site):
    """An earlier attempt of the job timed out."""
    job, session = site.resize.options(timeout=5, max_attempts=1).enqueue("a"), site.open()
    (first,) = site.take(session)
    site.advance(5)
    site.done(session, first, error="AbortError")
    site.app.dead.retry(job.id)
    (second,) = site.take(session)
    assert [site.done(session, second, result="") for _ in range(2)] == ["accepted", "replayed"]


def test_job_with_invalid_arguments_fails_without_reaching_the_remote_worker(site: Site):
    with App(site.bed.url, clock=site.app.clock) as producer:
        invalid = producer.enqueue_by_name("resize", {"path": 7}, queue="images")
    valid = site.resize.enqueue("a")
    assert [job["job"] for job in site.take(site.open())] == [str(valid.id)]
    assert "path" in site.app.dead.get(invalid.id).error
