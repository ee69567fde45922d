"""A worker with older code leaves a job to a newer worker if it does not know one of the job's parameters or fields."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import msgspec
import pytest

from relet import App, AsyncFlow, Flow, Job, chain
from relet.testing import Harness, relet_test
from tests.support.waiting import until


@dataclass
class OldMail:
    text: str


@dataclass
class NewMail:
    text: str
    dry_run: bool = False


class StrictMail(msgspec.Struct, forbid_unknown_fields=True):
    text: str


def old_send(mail: OldMail) -> str:
    return "sent"


async def old_async_send(mail: OldMail) -> str:
    return "sent"


def old_flow(flow: Flow, mail: OldMail) -> str:
    return "sent"


def new_send(mail: NewMail, account: int = 0) -> str:
    return f"dry_run={mail.dry_run} account={account}"


@pytest.fixture
def harness() -> Iterator[Harness]:
    with App() as app, relet_test(app) as made:
        yield made


def deploy(app: App, function: Callable[..., Any]) -> Any:
    """Replace the code of the task `send`."""
    app.tasks.clear()
    return app.task(name="send", retry=1)(function)


def explanation(app: App, job: Job[Any]) -> str:
    return " ".join(map(str, app.why(job.id)))


@pytest.mark.parametrize("old", [old_send, old_async_send, old_flow])
def test_old_worker_postpones_a_job_whose_argument_has_an_unknown_field(
    harness: Harness, old: Callable[..., Any]
) -> None:
    app = harness.app
    job = deploy(app, new_send).enqueue(NewMail("hello", dry_run=True))
    deploy(app, old)
    harness.play("5m")
    assert (job.state, job.info().attempts) == ("scheduled", 0)
    assert "waits for a worker with newer code" in explanation(app, job)
    assert "mail.dry_run" in explanation(app, job)
    deploy(app, new_send)
    harness.play("30s")
    assert job.info().result == "dry_run=True account=0"


@pytest.mark.slow
def test_job_with_an_unknown_argument_is_dead_lettered_after_an_hour(
    harness: Harness,
) -> None:
    def with_account(mail: OldMail, account: int) -> None: ...

    app = harness.app
    job = deploy(app, with_account).options(delay="2h").enqueue(OldMail("hello"), 7)
    deploy(app, old_send)
    harness.advance("2h")
    harness.play("59m")
    assert job.state == "scheduled"
    harness.play("2m")
    assert job.state == "dead"
    assert "the task has no parameter account" in str(job.info().error)
    assert job.info().args == {"mail": {"text": "hello"}, "account": 7}


def test_old_worker_postpones_a_job_whose_tuple_has_a_new_item(harness: Harness) -> None:
    def old(point: tuple[int, int]) -> None: ...

    def new(point: tuple[int, int, int]) -> int:
        return sum(point)

    job = deploy(harness.app, new).enqueue((1, 2, 3))
    deploy(harness.app, old)
    harness.play("5m")
    assert "the argument point[2]" in explanation(harness.app, job)
    deploy(harness.app, new)
    harness.play("30s")
    assert job.info().result == 6


def test_why_names_the_unknown_field_when_the_postponed_job_is_ready_again(harness: Harness) -> None:
    app = harness.app
    job = deploy(app, new_send).enqueue(NewMail("hello", dry_run=True))
    deploy(app, old_send)
    harness.run_until_idle()
    app.queue("default").pause()
    harness.play("5s")
    assert job.state == "ready"
    assert "did not know the argument mail.dry_run" in explanation(app, job)


def test_job_can_expire_while_it_waits_for_a_worker_with_newer_code(harness: Harness) -> None:
    job = deploy(harness.app, new_send).options(expires="10s").enqueue(NewMail("hello"))
    deploy(harness.app, old_send)
    harness.play("1m")
    assert job.state == "cancelled"


@pytest.mark.parametrize("limit", [{"deadline": "30s"}, {"expires": "30s"}])
def test_job_is_not_postponed_past_its_deadline_or_expiry(harness: Harness, limit: dict[str, str]) -> None:
    job = deploy(harness.app, new_send).options(**limit).enqueue(NewMail("hello", dry_run=True))
    deploy(harness.app, old_send)
    harness.play("16s")
    deploy(harness.app, new_send)
    harness.play("1m")
    assert job.info().result == "dry_run=True account=0"


def test_job_with_an_argument_of_the_wrong_type_is_dead_lettered_without_waiting_for_newer_code(
    harness: Harness,
) -> None:
    job = harness.app.enqueue_by_name("send", {"mail": {"text": 7}})
    deploy(harness.app, old_send)
    harness.run_until_idle()
    assert job.state == "dead"


@pytest.mark.parametrize("arguments", [{"account": 0}, {}])
def test_job_in_a_chain_waits_if_the_parameter_for_the_previous_result_was_inserted_before_others(
    harness: Harness, arguments: dict[str, int]
) -> None:
    def send_to_account(account: int = 0) -> str:
        return "no mail"

    app = harness.app
    send = deploy(app, new_send)
    _, job = chain(app.task(name="draft")(new_draft).call(), send.partial(**arguments)).enqueue()
    deploy(app, send_to_account)
    app.task(name="draft")(new_draft)
    harness.play("5m")
    assert "the parameter that takes the previous result" in explanation(app, job)
    deploy(app, new_send)
    harness.play("1m")
    assert job.info().result == "dry_run=True account=0"


@pytest.mark.parametrize("newer_worker_comes", [True, False])
def test_job_in_a_chain_waits_for_a_task_that_takes_the_previous_result(
    harness: Harness, newer_worker_comes: bool
) -> None:
    def send_without_mail() -> str:
        return "no mail"

    app = harness.app
    send = deploy(app, new_send)
    _, job = chain(app.task(name="draft")(new_draft).call(), send.partial()).enqueue()
    deploy(app, send_without_mail)
    app.task(name="draft")(new_draft)
    harness.play("5m")
    assert "the parameter that takes the previous result" in explanation(app, job)
    if newer_worker_comes:
        deploy(app, new_send)
    harness.play("1h")
    assert job.info().result == ("dry_run=True account=0" if newer_worker_comes else "no mail")


def planning_flow(cls: Any, *, is_async: bool) -> Callable[..., Any]:
    """Return a flow that acts, after a sleep, on a step's result of the class `cls`."""

    def plan() -> Any:
        return cls("hello", True)

    plan.__annotations__["return"] = cls

    def blocking(flow: Flow) -> bool:
        mail = flow.step(plan)
        flow.sleep("1m")
        return getattr(mail, "dry_run", False)

    async def concurrent(flow: AsyncFlow) -> bool:
        mail = await flow.step(plan)
        await flow.sleep("1m")
        return getattr(mail, "dry_run", False)

    return concurrent if is_async else blocking


@pytest.mark.slow
@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("newer_worker_comes", [True, False])
def test_flow_waits_for_a_newer_worker_if_a_saved_step_result_has_a_forbidden_field(
    harness: Harness, is_async: bool, newer_worker_comes: bool
) -> None:
    app = harness.app
    job = deploy(app, planning_flow(NewMail, is_async=is_async)).enqueue()
    harness.run_until_idle()
    deploy(app, planning_flow(StrictMail, is_async=is_async))
    harness.play("5m")
    assert job.state == "scheduled"
    assert "the field dry_run in the result of plan" in explanation(app, job)
    if newer_worker_comes:
        deploy(app, planning_flow(NewMail, is_async=is_async))
    harness.play("1h")
    assert (job.state, job.info().result) == (("succeeded", True) if newer_worker_comes else ("dead", None))


def test_flow_is_not_postponed_past_its_deadline(harness: Harness) -> None:
    job = deploy(harness.app, planning_flow(NewMail, is_async=False)).options(deadline="90s").enqueue()
    harness.run_until_idle()
    deploy(harness.app, planning_flow(StrictMail, is_async=False))
    harness.play("76s")
    deploy(harness.app, planning_flow(NewMail, is_async=False))
    harness.play("1m")
    assert job.info().result is True


OLD_APP = App()
process_send = OLD_APP.task(name="send", executor="process")(old_send)
"""A child process finds the task here when it imports this module."""


@pytest.mark.slow
def test_old_process_worker_requeues_a_job_whose_argument_has_a_new_field(tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path / 'jobs.db'}"
    with App(url) as old, App(url) as new:
        old.task(name="send", executor="process")(old_send)
        job = deploy(new, new_send).enqueue(NewMail("hello", dry_run=True))
        with old.worker(slots=1):
            until(lambda: job.info().releases > 0)
        assert job.info().attempts == 0
        with new.worker(slots=1):
            assert job.result("30s") == "dry_run=True account=0"


def new_draft() -> NewMail:
    return NewMail("hello", dry_run=True)
