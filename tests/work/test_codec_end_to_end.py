"""Test that the guarantees of the codec and the retry rules hold end to end, with a real store and worker."""

import asyncio
from collections.abc import Iterator
from decimal import Decimal
from pathlib import Path

import pytest

from relet import App, Retry
from relet.errors import JobFailed
from tests.codec.test_roundtrip import Cat, Pet
from tests.support.commands import run_command

Columns = dict[str, Decimal]


class Declined(Exception): ...


@pytest.fixture
def app(shared_url: str, tmp_path: Path) -> Iterator[App]:
    with App(shared_url) as made:

        @made.task(name="table", retry=1)
        def table(columns: Columns) -> Columns:
            if not columns:
                raise ValueError("no columns")
            return columns

        @made.task(name="adopt")
        def adopt() -> Pet:
            return Cat("Tom", 7)

        async def decline() -> None:
            raise Declined

        @made.task(name="pay", retry=Retry(3, first="1ms", give_up_on=(Declined,)))
        async def pay() -> None:
            async with asyncio.TaskGroup() as group:
                group.create_task(decline())

        with made.worker(poll="50ms", lock_dir=str(tmp_path / "locks")):
            yield made


@pytest.mark.slow
def test_job_arguments_keep_their_dict_order_and_exact_decimal_digits(app: App, shared_url: str) -> None:
    table, columns = app.tasks["table"], {"zz": Decimal("1.10"), "a": Decimal("1E+3")}
    by_python, by_command = table.enqueue({}), table.enqueue({})
    for job in (by_python, by_command):
        with pytest.raises(JobFailed):
            job.result("45s")
    app.dead.retry(by_python.id, patch={"columns": columns})
    edit = '{"columns": {"zz": "1.10", "a": "1E+3"}}'
    assert run_command("dead", "retry", str(by_command.id), "--args", edit, "--url", shared_url) == 0
    fired = app.schedules.upsert("yearly", table.call(columns), cron="0 0 1 1 *").trigger()
    for job in (table.enqueue(columns), app.job(fired, table), by_python, by_command):
        assert repr(job.result("45s")) == repr(columns)


def test_job_fails_without_retry_if_serializing_its_result_would_drop_a_field(app: App) -> None:
    job = app.tasks["adopt"].enqueue()
    with pytest.raises(JobFailed, match="without 'lives'"):
        job.result("45s")
    assert len(job.attempts) == 1


def test_non_retryable_error_is_recognized_inside_an_exception_group(app: App) -> None:
    job = app.tasks["pay"].enqueue()
    with pytest.raises(JobFailed, match="Declined"):
        job.result("45s")
    assert len(job.attempts) == 1
