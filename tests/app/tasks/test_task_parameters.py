"""Tasks that were written for other job queues: injected parameters, hints for type checkers only, and process pools."""

from __future__ import annotations

import functools
import pickle
from collections.abc import Callable
from datetime import datetime
from typing import TYPE_CHECKING, Annotated, Any
from zoneinfo import ZoneInfo

import pydantic
import pytest

from relet import App
from relet.errors import PayloadError
from relet.testing import relet_test

if TYPE_CHECKING:
    from smtplib import SMTP

    import relet
    from relet import Context, Flow, Snooze

APP = App()


class Mailer: ...


class Provide:
    """Stands for the marker of dependency-injector."""


def inject(function: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        return function(*args, **kwargs, mailer=Mailer())

    return wrapper


def with_default(user: int, mailer: Mailer | None = None, language: str = "en") -> str:
    return f"{user} {type(mailer).__name__} {language}"


def with_marker(user: int, mailer: Annotated[Mailer, Provide()], language: str) -> str:
    return f"{user} {type(mailer).__name__} {language}"


def with_unknown_class(user: int, mailer: SMTP | None = None, language: str = "en") -> str:
    return f"{user} {type(mailer).__name__} {language}"


@pytest.mark.parametrize("function", [with_default, with_marker, with_unknown_class])
def test_caller_cannot_pass_a_parameter_that_a_decorator_injects_into_the_task(function: Callable[..., Any]) -> None:
    with App() as app, relet_test(app) as harness:
        task = app.task(inject(function))
        job = task.enqueue(7, language="no")
        harness.run_until_idle()
        assert job.result() == "7 Mailer no"
        with pytest.raises(PayloadError, match="at mailer: this parameter cannot be passed"):
            task.enqueue(7, mailer=Mailer(), language="no")
        with pytest.raises(PayloadError, match="'mailer' cannot be passed"):
            task.enqueue(7, Mailer(), "no")


def test_task_type_hints_can_use_relet_classes_imported_only_under_type_checking() -> None:
    with App() as app, relet_test(app) as harness:

        @app.task
        def plain(ctx: Context, n: int) -> int | Snooze:
            return n + ctx.attempt

        @app.task
        def dotted(ctx: relet.Context, n: int) -> int:
            return n + ctx.attempt

        @app.task
        def story(flow: Flow, n: int) -> int:
            return flow.run(dotted.call(n))

        jobs = [plain.enqueue(1), story.enqueue(2)]
        harness.run_until_idle()
        assert [job.result() for job in jobs] == [2, 3]


@APP.task
def double(n: int) -> int:
    return 2 * n


def halve(n: int) -> int:
    return n // 2


halve_task = APP.task(halve)


def test_unpickling_a_task_returns_the_same_task_object() -> None:
    for task in (double, halve_task):
        assert pickle.loads(pickle.dumps(task)) is task
    with pytest.raises(pickle.PicklingError, match="instead of a copy from options"):
        pickle.dumps(double.options(delay="1m"))


class Patch(pydantic.BaseModel):
    name: str | None = None
    email: str | None = None


def test_job_enqueued_again_keeps_the_exact_values_of_its_arguments() -> None:
    """This includes time zones, and which fields of a pydantic model were set."""
    with App() as app, relet_test(app) as harness:

        @app.task
        def update(patch: Patch, at: datetime, n: int) -> str:
            return f"{patch.model_fields_set} {at.tzinfo} {n}"

        job = update.enqueue(Patch(name="Ann"), datetime(2030, 1, 1, tzinfo=ZoneInfo("Europe/Oslo")), 1)
        harness.run_until_idle()
        app.jobs.again(job.id)
        app.jobs.again(job.id, patch={"n": 2})
        harness.run_until_idle()
        results = sorted(str(each.result) for each in app.jobs.list())
        assert results == [f"{{'name'}} Europe/Oslo {n}" for n in (1, 1, 2)]


@pytest.mark.parametrize("audited", [False, True])
def test_flow_waiting_for_a_string_event_skips_an_event_that_carries_bytes(audited: bool) -> None:
    with App() as app, relet_test(app) as harness:

        @app.task
        def story(flow: Flow) -> str | None:
            return flow.wait_for("answer", str)

        job = story.enqueue()
        for value in (b"approved", "declined"):
            harness.run_until_idle()
            if audited:
                app.flows.emit("answer", value)
            else:
                app.emit("answer", value)
        harness.run_until_idle()
        assert job.result() == "declined"
