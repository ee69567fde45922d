"""Test that a run leaves no reference cycles, which only the garbage collector could free."""

import gc
import weakref
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from relet import App, Context, Retry, Snooze, current
from relet.work.runs.run import Run
from tests.support.programs import IS_FREE_THREADED
from tests.support.sqlite import put_database
from tests.support.waiting import until
from tests.work import tasks
from tests.work.conftest import Sandbox

RUNS = 40


@dataclass
class Parcel:
    """An argument or result that is created separately for each run."""

    n: int


class Torn(Exception):
    """A task error, whose traceback references the local variables of its frames."""


class Seen:
    """Weak references to the objects that runs have used."""

    def __init__(self) -> None:
        self._refs: list[weakref.ref[Any]] = []

    def see(self, thing: Any) -> Any:
        self._refs.append(weakref.ref(thing))
        return thing

    @property
    def count(self) -> int:
        return len(self._refs)

    @property
    def alive(self) -> list[Any]:
        return [thing for ref in self._refs if (thing := ref()) is not None]


@pytest.fixture
def app(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[App]:
    if getattr(request, "param", "sqlite") == "postgres":
        url = request.getfixturevalue("migrated_pg_url")
    else:
        put_database(tmp_path / "jobs.db")
        url = f"sqlite:///{tmp_path}/jobs.db"
    with closing(App(url)) as made:
        yield made


@pytest.fixture
def seen() -> Seen:
    return Seen()


@pytest.fixture
def uncollected() -> Iterator[None]:
    """Disable the garbage collector, so that only reference counting frees objects."""
    gc.collect()
    gc.disable()
    yield
    gc.enable()


Declare = Callable[[App, Seen], Any]


def returns(app: App, seen: Seen) -> Any:
    @app.task
    async def fetch(parcel: Parcel) -> Parcel:
        seen.see(parcel)
        return seen.see(Parcel(parcel.n + 1))

    return fetch


def returns_in_a_thread(app: App, seen: Seen) -> Any:
    @app.task
    def fetch(parcel: Parcel) -> Parcel:
        seen.see(parcel)
        return seen.see(Parcel(parcel.n + 1))

    return fetch


def raises(app: App, seen: Seen) -> Any:
    @app.task(retry=Retry(1))
    async def tear(parcel: Parcel) -> None:
        seen.see(parcel)
        raise seen.see(Torn("no"))

    return tear


def raises_in_a_thread(app: App, seen: Seen) -> Any:
    @app.task(retry=Retry(1))
    def tear(ctx: Context, parcel: Parcel) -> None:
        seen.see(parcel)
        seen.see(ctx)
        raise seen.see(Torn("no"))

    return tear


def talks(app: App, seen: Seen) -> Any:
    @app.task(timeout="1m")
    async def talk(ctx: Context, parcel: Parcel) -> None:
        seen.see(parcel)
        seen.see(ctx)
        ctx.lease.on_lost(lambda: ctx.log("lost", n=parcel.n))
        current().log("there", n=parcel.n)

    return talk


def commits(app: App, seen: Seen) -> Any:
    @app.task
    def commit(ctx: Context, parcel: Parcel) -> None:
        seen.see(parcel)
        seen.see(ctx)
        with ctx.transaction() as connection:
            connection.execute("select 1")

    return commit


def comes_back(app: App, seen: Seen) -> Any:
    @app.task
    async def later(ctx: Context, parcel: Parcel) -> Snooze | None:
        seen.see(parcel)
        seen.see(ctx)
        return Snooze(0.01) if ctx.epoch == 1 else None

    return later


@pytest.mark.slow
@pytest.mark.skipif(IS_FREE_THREADED, reason="this build frees an object only when the thread that made it runs again")
@pytest.mark.parametrize(
    ("app", "declare"),
    [
        *(
            ("sqlite", one)
            for one in (returns, returns_in_a_thread, raises, raises_in_a_thread, talks, commits, comes_back)
        ),
        ("postgres", commits),
    ],
    indirect=["app"],
)
@pytest.mark.usefixtures("uncollected")
def test_objects_of_a_finished_job_are_freed_without_the_garbage_collector(
    app: App, seen: Seen, tmp_path: Path, declare: Declare
) -> None:
    task = declare(app, seen)
    app.enqueue_many([task.call(Parcel(n)) for n in range(RUNS)])
    with app.worker(slots=8, lock_dir=str(tmp_path / "locks")):
        until(lambda: sum(count for state, count in app.jobs.counts().items() if state.ended) == RUNS, 60)
        assert seen.count >= RUNS
        until(lambda: not seen.alive, 15)


@pytest.mark.slow
@pytest.mark.usefixtures("uncollected")
def test_many_runs_create_no_reference_cycles(app: App, tmp_path: Path) -> None:
    @app.task
    async def tick(ctx: Context, n: int) -> int:
        return n + ctx.attempt

    def garbage_after(total: int) -> int:
        app.enqueue_many([tick.call(n) for n in range(500)])
        until(lambda: worker.status().jobs_completed == total, 60)
        return gc.collect()

    # A first import leaves garbage too, but only once. A cycle in each run would show in every round.
    # Free-threaded Python also counts a few objects for each slot, which the idle thread that made them has yet to free.
    with app.worker(slots=8, lock_dir=str(tmp_path / "locks")) as worker:
        assert min(garbage_after(total) for total in (500, 1000, 1500, 2000)) < 100


@pytest.mark.slow
@pytest.mark.usefixtures("uncollected")
def test_worker_keeps_no_run_object_in_memory_after_a_job_finishes_in_a_child_process(sandbox: Sandbox) -> None:
    sandbox.worker()
    ours = {sandbox.ended(tasks.add_apart.enqueue(n, 1), 60).id for n in range(3)}
    until(lambda: not [one for one in gc.get_objects() if type(one) is Run and one.key[0] in ours], 15)
