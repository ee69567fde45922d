"""A client of the last release ends and retries jobs with handlers, which it knows nothing about."""

from collections.abc import Iterator

import pytest

from relet import App, Flow, Reject, State
from tests.support.waiting import until
from tests.upgrade.sources import LAST_RELEASE, sources_of
from tests.upgrade.test_held_flows import CURRENT
from tests.upgrade.test_side_by_side import MixedDeployment, deployment

__all__ = ["deployment"]

pytestmark = pytest.mark.system  # The last release comes from git.


@pytest.fixture
def app(deployment: MixedDeployment) -> Iterator[App]:
    assert deployment.start(CURRENT, "migrate", "-m", "relet", "migrate").wait(60) == 0
    with App(deployment.url) as made:
        yield made


def in_last_release(deployment: MixedDeployment, statement: str) -> None:
    program = f"import relet\napp = relet.App()\n{statement}"
    assert deployment.start(sources_of(LAST_RELEASE), "old", "-c", program).wait(60) == 0, deployment.logs[
        -1
    ].read_text()


def test_cancel_by_the_last_release_starts_the_handler_and_reaches_the_tree(deployment: MixedDeployment, app: App):
    cancelled: list[int] = []

    @app.task(name="forget")
    def forget(document: int) -> None:
        cancelled.append(document)

    @app.task(name="embed", queue="gpu")
    def embed() -> None: ...

    @app.task(name="ingest", on_cancel=forget)
    def ingest(flow: Flow, document: int) -> None:
        flow.run(embed.call())

    with app.worker(queues=["default"], poll="50ms"):
        job = ingest.enqueue(7)
        (child,) = until(lambda: app.jobs.list(task="embed"))
        until(lambda: job.state is State.SCHEDULED)

        in_last_release(deployment, f"app.job('{job.id}').cancel()")

        until(lambda: cancelled and app.job(child.id).state is State.CANCELLED)
    assert cancelled == [7]


def test_retry_by_the_last_release_waits_for_the_handler_and_is_handled_again(deployment: MixedDeployment, app: App):
    log: list[str] = []

    @app.task(name="mark_failed", queue="handlers")
    def mark_failed() -> None:
        log.append("failed")

    @app.task(name="index", on_failure=mark_failed)
    def index() -> None:
        log.append("ran")
        raise Reject("no")

    app.queues["handlers"].pause()
    with app.worker(poll="50ms"):
        job = index.enqueue()
        until(lambda: app.jobs.list(task="mark_failed"))

        in_last_release(deployment, f"app.dead.retry('{job.id}')")

        until(lambda: job.state is State.WAITING)
        app.queues["handlers"].resume()
        until(lambda: len(log) == 4)
    assert log == ["ran", "failed", "ran", "failed"]
