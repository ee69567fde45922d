"""Test `cancel(tx=…)` of jobs, flows and batches, in plain and async code."""

import asyncio
from contextlib import closing

import pytest
from sqlalchemy import create_engine, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

from relet import App, Flow
from relet.errors import NotFound, UsageError
from tests.support.waiting import until


class Service:
    """An app whose flow waits for pages in a queue that no worker serves yet."""

    def __init__(self, url: str) -> None:
        self.app = App(url)
        self.ran = []
        is_sqlite = url.startswith("sqlite")
        self.engine = create_engine(url if is_sqlite else url.replace("postgresql", "postgresql+psycopg", 1))
        self.async_url = url.replace(":", "+aiosqlite:" if is_sqlite else "+asyncpg:", 1)

        @self.app.task(name="embed", queue="gpu")
        def embed(page: int) -> None:
            self.ran.append(page)

        @self.app.task(name="ingest")
        def ingest(flow: Flow) -> None:
            flow.run_all({page: embed.call(page) for page in range(3)})

        self.embed = embed
        self.ingest = ingest

    def begin_flow(self):
        job = self.ingest.options(tags={"upload": "7"}).enqueue()
        with self.app.worker(queues=["default"]):
            until(lambda: len(self.app.jobs.list(task="embed")) == 3 and job.state == "scheduled")
        return job

    def finish(self) -> list[int]:
        with self.app.worker():
            until(lambda: all(job.state.ended for job in self.app.jobs.list()))
        return sorted(self.ran)


@pytest.fixture(params=["sqlite", "postgres"])
def service(request, tmp_path):
    url = f"sqlite:///{tmp_path}/jobs.db" if request.param == "sqlite" else request.getfixturevalue("migrated_pg_url")
    service = Service(url)
    with closing(service.app):
        yield service
    service.engine.dispose()


@pytest.mark.slow
@pytest.mark.parametrize("commits", [True, False])
def test_cancel_of_a_tree_commits_or_rolls_back_with_the_caller(service: Service, commits: bool):
    job = service.begin_flow()
    with Session(service.engine) as session:
        assert job.cancel("withdrawn", tx=session)
        session.commit() if commits else session.rollback()
    assert service.finish() == ([] if commits else [0, 1, 2])
    assert (job.state, job.info().error or "") == (("cancelled", "withdrawn") if commits else ("succeeded", ""))


@pytest.mark.slow
@pytest.mark.parametrize("commits", [True, False])
@pytest.mark.parametrize("handle", ["job", "jobs", "batch"])
def test_async_cancel_commits_or_rolls_back_with_the_caller(service: Service, handle: str, commits: bool):
    with service.app.batch() as batch:
        batch.add(service.embed.options(tags={"upload": "7"}).call(1))

    async def withdraw():
        engine = create_async_engine(service.async_url)
        async with AsyncSession(engine) as session:
            match handle:
                case "job":
                    cancelled = await batch.jobs[0].acancel(tx=session)
                case "jobs":
                    cancelled = await service.app.jobs.acancel(tags={"upload": "7"}, tx=session)
                case _:
                    cancelled = await (await service.app.batches.aget(batch.id)).acancel(tx=session)
            await (session.commit() if commits else session.rollback())
        await engine.dispose()
        return cancelled

    assert asyncio.run(withdraw()) == 1
    assert service.finish() == ([] if commits else [1])


def test_cancel_sees_a_job_of_the_same_transaction_and_tells_if_a_job_has_ended(service: Service):
    ended = service.embed.enqueue(1)
    ended.cancel()
    with Session(service.engine) as session, session.begin():
        assert service.embed.options(tx=session).enqueue(2).cancel(tx=session)
        assert not ended.cancel(tx=session)
        with pytest.raises(NotFound):
            service.app.job(service.app.ids.job().hex()).cancel(tx=session)
        session.execute(text("select 1"))


def test_closing_the_session_without_a_commit_reports_the_lost_cancel(service: Service):
    job = service.embed.enqueue(1)
    with pytest.raises(UsageError, match="discarded a cancel"), Session(service.engine) as session:
        job.cancel(tx=session)


@pytest.mark.slow
def test_filter_in_a_transaction_needs_the_choice_to_undo_steps(service: Service):
    service.begin_flow()
    with Session(service.engine) as session, session.begin():
        with pytest.raises(UsageError, match="undo_steps=True"):
            service.app.jobs.cancel(tags={"upload": "7"}, tx=session)
        assert service.app.jobs.cancel(tags={"upload": "7"}, undo_steps=True, tx=session) == 1
    assert service.finish() == []


def test_transaction_on_another_database_is_refused(service: Service, tmp_path):
    job = service.embed.enqueue(1)
    other = create_engine(f"sqlite:///{tmp_path}/other.db")
    with Session(other) as session, pytest.raises(UsageError, match="make it after your commit"):
        job.cancel(tx=session)
    other.dispose()
    assert job.state == "ready"


def test_batch_cancel_ends_its_unfinished_jobs_and_starts_its_failure_callback(service: Service):
    embed = service.embed
    other = embed.enqueue(0)
    with service.app.batch(on_success=embed.call(100), on_failure=embed.call(200)) as batch:
        batch.add_many(embed.call(page) for page in range(1, 121))
    batch.jobs[0].cancel()
    assert asyncio.run(batch.acancel("withdrawn")) == 119
    assert (batch.cancel(), batch.progress().cancelled, other.state) == (0, 120, "ready")
    assert sorted(job.args["page"] for job in service.app.jobs.list(state="ready")) == [0, 200]
