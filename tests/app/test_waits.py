"""A wait for a job that no plain enqueue has made does not last for ever."""

from relet import App, Reject


def test_in_line_a_wait_runs_what_was_triggered_or_retried() -> None:
    app = App("sqlite:///:memory:")

    @app.task
    def fussy(n: int) -> int:
        if n < 0:
            raise Reject("negative")
        return n

    with app.inline():
        schedule = app.schedules.upsert("yearly", fussy.call(7), cron="0 3 1 1 *")
        assert app.job(schedule.trigger()).result(0) == 7
        job = fussy.enqueue(-1)
        app.dead.retry(job.id, patch={"n": 1})
        assert job.result(0) == 1
