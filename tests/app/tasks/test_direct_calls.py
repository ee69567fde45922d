"""Test tasks that are called as ordinary functions or with `run_now`."""

from collections.abc import Iterator

import pytest

from relet import App, Context, Flow, Reject
from relet.testing import Harness, relet_test


@pytest.fixture
def t() -> Iterator[Harness]:
    with App("sqlite:///:memory:") as app, relet_test(app) as harness:
        yield harness


def test_task_can_pass_its_context_to_another_task(t: Harness) -> None:
    @t.app.task
    def inner(ctx: Context) -> str:
        return str(ctx.job_id)

    @t.app.task
    def outer(ctx: Context) -> str:
        return inner(ctx)

    job = outer.enqueue()
    t.run_until_idle()
    assert job.result(0) == str(job.id)
    assert inner() != str(job.id)


def test_running_a_task_inline_raises_if_the_task_returns_a_rejection(t: Harness) -> None:
    pay = t.app.task(name="pay")(lambda: Reject("declined"))
    with pytest.raises(Reject, match="declined"):
        pay.run_now()


def test_progress_is_kept_between_0_and_100(t: Harness) -> None:
    @t.app.task
    def load(ctx: Context) -> None:
        for percent in (-5, 50, 105):
            ctx.progress(percent)

    assert [progress.percent for progress in load.run_now().progress] == [0, 50, 100]


def test_unique_flow_can_enqueue_itself_again_through_a_helper_task(t: Harness) -> None:
    @t.app.task
    def next_page(page: int) -> None:
        crawl.enqueue(page + 1)

    @t.app.task(unique="crawl")
    def crawl(flow: Flow, page: int) -> int:
        if page == 1:
            flow.step(lambda: next_page.run_now(page).result, name="next")
        return page

    crawl.enqueue(1)
    t.run_until_idle()
    assert [job.result(0) for job in t.enqueued(crawl)] == [1, 2]
