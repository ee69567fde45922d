"""A job that is run again, as a copy or by a retry, does not take the place of other work with a unique key."""

from typing import Any

import pytest

from relet import App, Reject, Task


def saving(app: App, **options: Any) -> Task[[int, str], None]:
    @app.task(name="save", unique="save:{number}", **options)
    def save(number: int, text: str) -> None:
        if text == "bad":
            raise Reject

    return save


@pytest.mark.parametrize("options", [{"rerun": True}, {"debounce": "10s"}])
def test_a_copy_leaves_a_waiting_job_its_newer_arguments(app: App, options: dict[str, Any]) -> None:
    save = saving(app, **options)
    old = save.enqueue(7, "old")
    old.cancel()
    new = save.enqueue(7, "new")

    assert app.jobs.again(old.id) == new
    assert app.jobs.again_all(state="cancelled") == 0
    assert new.info().args["text"] == "new"
    app.jobs.again(old.id, patch={"text": "newer"})
    assert new.info().args["text"] == "newer"


def test_of_many_copies_with_one_key_the_newest_counts(app: App) -> None:
    save = saving(app, rerun=True)
    for text in ("first", "last"):
        save.enqueue(7, text).cancel()

    app.jobs.again_all(state="cancelled")

    assert [job.args["text"] for job in app.jobs.list(state="ready")] == ["last"]
