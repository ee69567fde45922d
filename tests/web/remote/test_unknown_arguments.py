"""Test the report `unknown`, with which a remote worker leaves a job to a worker with newer code."""

from dataclasses import dataclass

import pytest

from relet import Breaker, chain, group
from relet.job.newer_code import OtherCode
from tests.store.conftest import *  # noqa: F403  the store fixtures
from tests.web.remote.test_turns import Site, of, site  # noqa: F401  a fixture

pytestmark = pytest.mark.parametrize("engine", ["file", pytest.param("postgres", marks=pytest.mark.slow)])
# ruff: noqa: F811  the tests take the imported fixture


def pass_time(site: Site, seconds: int) -> None:
    site.advance(seconds)
    site.promote()


def test_job_with_an_unknown_argument_waits_for_a_newer_worker_without_using_an_attempt(site: Site):
    job, session = site.resize.options(max_attempts=1).enqueue("a", 5), site.open()
    (got,) = site.take(session)

    assert [site.done(session, got, unknown="width") for _ in range(2)] == ["accepted", "replayed"]

    assert site.take(session) == []
    reason = "it waits for a worker with newer code for up to an hour, because the last worker did not know"
    assert f"{reason} the argument width" in site.app.why(job.id)[0]
    pass_time(site, 1)
    (again,) = site.take(session)
    assert (again["attempt"], again["args"]) == (1, {"path": "a", "width": 5})


@pytest.mark.slow
def test_job_with_an_unknown_argument_is_dead_lettered_after_an_hour_without_opening_a_breaker(site: Site):
    task = site.task(name="guarded", breaker=Breaker(failures=1))
    job, session = task.enqueue("a", 5), site.open("guarded")
    waited = 0
    while job.state != "dead":
        assert waited < 3700
        (got,) = site.take(session)
        site.done(session, got, unknown="width")
        delay = min(2 ** (got["claim"] - 1), 30)
        pass_time(site, delay)
        waited += delay

    assert waited > 3600
    assert "does not know the argument width" in str(job.info().error)
    assert job.info().args == {"path": "a", "width": 5}
    task.enqueue("b")
    assert len(site.take(session)) == 1


def test_job_with_an_unknown_argument_does_not_use_up_a_rate_limit(site: Site):
    site.app.queue("images", rate="1/min")
    site.app.enqueue_many([site.resize.call(path) for path in "abc"])
    session = site.open()
    (got,) = site.take(session)

    site.done(session, got, unknown="path")

    assert len(site.take(session)) == 1


@pytest.mark.slow
def test_only_defaults_that_the_caller_did_not_pass_are_unchecked(site: Site):
    site.resize.enqueue("omitted")
    site.resize.enqueue("passed", 800)

    jobs = site.take(site.open())

    assert {job["args"]["path"]: job["unchecked"] for job in jobs} == {"omitted": ["width"], "passed": []}


@dataclass
class User:
    id: int


def test_result_with_extra_keys_is_unchecked_in_a_chain(site: Site):
    @site.app.task(name="fetch", executor="remote")
    def fetch(number: int) -> User: ...

    @site.app.task(name="greet", executor="remote")
    def greet(users: list[User]) -> None: ...

    chain(group(fetch.call(0), fetch.call(1)), greet.partial()).enqueue()
    session = site.open("fetch")
    for job in site.take(session):
        site.done(session, job, result={"id": 1, "extra": 1} if job["args"]["number"] else {"id": 0})

    (got,) = site.take(site.open("greet"))

    assert got["unchecked"] == ["users[1].extra"]


@pytest.mark.slow
@pytest.mark.parametrize("was_deployed", [True, False])
def test_server_delivers_a_job_with_another_field_only_if_that_code_is_gone(site: Site, was_deployed: bool):
    @dataclass
    class UserWithFax(User):
        fax: str = ""

    def other(user: UserWithFax) -> None: ...

    def greet(user: User) -> None: ...

    task = site.app.task(name="greet", executor="remote")(other)
    task.enqueue(UserWithFax(1))
    if was_deployed:
        site.store.record_fingerprints({"greet": task._codec.fingerprint})
    del site.app.tasks["greet"]
    task = site.app.task(name="greet", executor="remote")(greet)

    jobs = site.take(site.open("greet"))

    assert [job["unchecked"] for job in jobs] == ([["user.fax"]] if was_deployed else [])
    assert site.store.other_code(bytes(16), "greet", "default", task._codec.fingerprint) is not OtherCode.UNSEEN


@pytest.mark.parametrize("path", ["", "a\0\n\ud800", "x" * 100_000], ids=["empty", "unprintable", "long"])
def test_unusual_unknown_path_still_postpones_its_job(site: Site, path: str):
    job, session = site.resize.enqueue("a"), site.open()
    (got,) = site.take(session)

    assert site.done(session, got, unknown=path) == "accepted"

    assert job.state == "scheduled"


def test_unknown_argument_cannot_be_reported_together_with_a_result(site: Site):
    site.resize.enqueue("a")
    (got,) = site.take(session := site.open())

    assert "Give only one of" in site.post(session, 400, done=[of(got, unknown="path", result="a")])["detail"]
