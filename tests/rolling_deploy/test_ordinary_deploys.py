"""What happens to the jobs of both versions in an ordinary deploy, whether the application or the workers go first."""

from collections.abc import Callable
from typing import Any, NamedTuple

import pytest

from relet import Context, Flow, Job
from tests.rolling_deploy.releases import Release, model, record
from tests.support.units import HOUR, MINUTE
from tests.work.flows.conftest import postgres_in_ci

Code = Callable[[Release], Callable[[], Job[Any]]]
"""Declares the tasks of a release, and returns a function that enqueues a job as that release does."""


def parameters(function: Any, **arguments: Any) -> Code:
    def declare(release: Release):
        task = release.task(function)
        return lambda: task.enqueue(1, **arguments)

    return declare


def argument(cls: Any, order: str | None = None, **fields: Any) -> Code:
    def declare(release: Release):
        task = release.sender(cls, **{"order": order} if order else {})
        return lambda: task.enqueue(cls(id=1, **fields))

    return declare


def flow_argument(cls: Any) -> Code:
    def onboard(flow: Flow, customer: cls) -> dict:
        flow.sleep("10s")
        return vars(customer)

    def declare(release: Release):
        task = release.task(onboard)
        return lambda: task.enqueue(cls(id=1))

    return declare


def step_result(cls: Any) -> Code:
    def load() -> cls:
        return cls(id=1)

    def onboard(flow: Flow) -> dict:
        customer = flow.step(load)
        flow.sleep("10s")
        return vars(customer)

    return lambda release: release.task(onboard).enqueue


def result_after_a_mail(cls: Any) -> Code:
    def load() -> cls:
        return cls(id=1)

    def declare(release: Release):
        def send(ctx: Context) -> dict:
            assert ctx.job_id not in release.mails
            release.mails.append(ctx.job_id)
            return vars(ctx.parents[0].result)

        parent = release.task(load, "load")
        task = release.task(send)
        return lambda: task.options(after=parent.enqueue(), delay="10s").enqueue()

    return declare


class Deploy(NamedTuple):
    old: Code
    new: Code
    old_job: Any
    """The result or fate of an old job that is left when the last old worker has stopped."""
    new_job: Any
    """The result of a new job, even if an old worker gets it first."""
    has_begun: bool = False
    """Whether an old worker does the first half of the old job."""


DEAD = "dead at once"
DEAD_LATER = "dead after an hour"
ID = {"id": 1}
PLAIN = parameters(lambda a: a)
PASSED = parameters(lambda a, b=0: a + b, b=2)
DEPLOYS = {
    "add a parameter": Deploy(PLAIN, PASSED, 1, 3),
    "add a field to a model": Deploy(
        argument(model()), argument(model("dry"), dry=1), ID | {"dry": 0}, ID | {"dry": 1}
    ),
    "add a field to a dataclass": Deploy(
        argument(record()), argument(record("dry"), dry=1), ID | {"dry": 0}, ID | {"dry": 1}
    ),
    "remove an unused parameter": Deploy(parameters(lambda a, b=0: a), PLAIN, 1, 1),
    "remove a field with extra=ignore": Deploy(
        argument(model("fax", extra="ignore")), argument(model(extra="ignore")), ID, ID
    ),
    "add a required parameter": Deploy(PLAIN, parameters(lambda a, b: a + b, b=2), DEAD, 3),
    "remove a passed parameter": Deploy(PASSED, PLAIN, DEAD_LATER, 1),
    "rename a passed parameter": Deploy(PASSED, parameters(lambda a, c=0: a + c, c=5), DEAD_LATER, 6),
    "replace a parameter by **ignored": Deploy(PASSED, parameters(lambda a, **ignored: a), DEAD_LATER, 1),
    "rename a field": Deploy(
        argument(model("tel"), tel=5), argument(model("phone"), phone=5), ID | {"phone": 0}, ID | {"phone": 5}
    ),
    "rename a field with extra=forbid": Deploy(
        argument(model("tel", extra="forbid"), tel=5),
        argument(model("phone", extra="forbid"), phone=5),
        DEAD_LATER,
        ID | {"phone": 5},
    ),
    "remove a field of a model": Deploy(argument(model("fax")), argument(model()), ID, ID),
    "remove a field of a dataclass": Deploy(argument(record("fax")), argument(record()), ID, ID),
    "remove a field in a line": Deploy(argument(model("fax"), "line"), argument(model(), "line"), ID, ID),
    "remove a field of a flow": Deploy(flow_argument(model("fax")), flow_argument(model()), ID, ID, True),
    "remove a field of a step": Deploy(step_result(model("fax")), step_result(model()), ID, ID, True),
    "remove a field of a result": Deploy(result_after_a_mail(model("fax")), result_after_a_mail(model()), ID, ID, True),
}


@postgres_in_ci
@pytest.mark.parametrize("first", ["application", "workers"])
@pytest.mark.parametrize("deploy", DEPLOYS.values(), ids=DEPLOYS)
def test_jobs_of_both_versions_come_through_a_deploy(release, deploy: Deploy, first: str):
    old, new = release(), release()
    enqueue_old = deploy.old(old)
    enqueue_new = deploy.new(new)
    old.start()
    new_jobs = []
    if first == "application":
        new_jobs.append(enqueue_new())
        old.work()
    else:
        new.start()
    old_job = enqueue_old()
    if deploy.has_begun:
        old.work()
    if first == "application":
        new.start()
    else:
        new.work()
    old.stop()
    new_jobs.append(enqueue_new())

    new.work(MINUTE)
    new.work(MINUTE)

    for job in new_jobs:
        result = job.info().result
        # An old worker fills in the default of the field that the deploy removes.
        assert result == deploy.new_job or (first, result) == ("application", ID | {"fax": 0})
    if deploy.old_job == DEAD_LATER:
        assert (old_job.state, old_job.info().attempts) == ("scheduled", 0)
        new.work(HOUR)
    if deploy.old_job in (DEAD, DEAD_LATER):
        assert old_job.state == "dead"
    else:
        assert old_job.info().result == deploy.old_job
