"""Test that every executor passes the previous job's result to a chained job."""

import pytest

from relet import chain
from tests.work import tasks
from tests.work.conftest import Sandbox


@pytest.mark.parametrize("name", ["add", "add_plainly", pytest.param("add_apart", marks=pytest.mark.slow)])
def test_chained_job_receives_the_previous_result(sandbox: Sandbox, name: str) -> None:
    sandbox.worker()
    *_, last = tasks.app.enqueue_many(chain(tasks.add.call(1, 2), getattr(tasks, name).partial(b=10)))
    assert last.result("45s") == 13
