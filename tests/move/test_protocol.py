"""At most one store takes work, wherever a move is interrupted, and whatever else happens meanwhile."""

import sqlite3
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

import psycopg
import pytest

from relet import App
from relet.errors import Refused, StoreError, StoreMoved, UsageError
from relet.store.move.copier import Progress
from relet.store.move.protocol import open_move
from relet.store.open import open_store, store_location
from relet.store.port.store import Store
from tests.move.conftest import POSTGRES, NewStore, move, move_until, with_jobs
from tests.move.office import dump, run_sql
from tests.store.helpers import Worker
from tests.support.units import DAY
from tests.support.waiting import until

BEFORE_SWITCH = ("reserved", "closed", "copying", "verifying", "verified")
AFTER_SWITCH = ("switched", "opened", "history", "left")


def is_open(url: str) -> bool:
    try:
        open_store(url).close()
    except StoreMoved:
        with pytest.raises(StoreMoved):
            run_sql(url, "insert into relet.inbox (task) values ('mail')")
        return False
    run_sql(url, "update relet.origin set name = name")
    return True


def roll_back(source: str, target: str) -> str:
    with open_move(source, target) as opened:
        return opened.roll_back()


@pytest.fixture
def source(new_store: NewStore) -> str:
    return with_jobs(new_store("sqlite"))


@pytest.fixture
def target(new_store: NewStore) -> str:
    return new_store("sqlite")


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["sqlite", POSTGRES])
def test_move_can_be_resumed_after_an_interruption_at_any_stage(new_store: NewStore, engine: str):
    source, target = with_jobs(new_store(engine)), new_store(engine)
    before = dump(source)
    for stage in (*BEFORE_SWITCH, *AFTER_SWITCH):
        move_until(stage, source, target)
        assert (is_open(source), is_open(target)) == (stage == "reserved", stage in AFTER_SWITCH[1:]), stage
        if stage in AFTER_SWITCH:
            with pytest.raises(Refused, match="cannot be rolled back"):
                roll_back(source, target)
    move(source, target)
    move(source, target)
    assert dump(target) == before


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["sqlite", POSTGRES])
def test_move_can_be_rolled_back_at_any_stage_before_the_switch_to_the_new_database(new_store: NewStore, engine: str):
    source, target = with_jobs(new_store(engine)), new_store(engine)
    for stage in ("reserved", "copying", "verified"):
        move_until(stage, source, target)
        assert roll_back(source, target) == ""
        assert not is_open(target)
        assert not any(dump(target).values())
        before = dump(with_jobs(source))
    move(source, target)
    assert dump(target) == before


@pytest.mark.slow
def test_database_move_can_be_rolled_back_while_the_target_is_unreachable(source: str, target: str, tmp_path: Path):
    move_until("verified", source, target)
    assert roll_back(source, f"postgresql:///gone?host={tmp_path}")
    before = dump(with_jobs(source))
    move(source, target)
    assert dump(target) == before


@pytest.mark.slow
def test_database_move_can_be_rolled_back_while_copying_finished_jobs(source: str, target: str):
    move_until("history", source, target, wait_for_history=True)
    assert not is_open(target)
    roll_back(source, target)
    move_until("opened", source, target, wait_for_history=True)
    assert dump(target) == dump(source)


@pytest.mark.slow
@pytest.mark.parametrize("stage", ["copying", "verified"])
@pytest.mark.parametrize("other", [move, roll_back])
def test_database_move_stops_if_another_move_command_takes_over(
    source: str, target: str, stage: str, other: Callable[..., object]
):
    before = dump(source)

    def overtake(progress: Progress) -> None:
        if progress.stage == stage:
            other(source, target)

    with open_move(source, target) as first, pytest.raises(Refused, match="Another relet move"):
        first.run(overtake)
    assert (is_open(source), is_open(target)) == (other is roll_back, other is move)
    assert dump(target if other is move else source) == before


@pytest.mark.slow
def test_database_cannot_be_moved_to_two_different_targets(source: str, target: str, new_store: NewStore):
    second = new_store("sqlite")
    for stage in ("closed", "switched", "left"):
        move_until(stage, source, target)
        with pytest.raises(Refused, match=f"moved to {target}"):
            move(source, second)


@pytest.mark.slow
def test_databases_in_an_unfinished_move_cannot_take_part_in_another_move(
    source: str, target: str, new_store: NewStore
):
    other = new_store("sqlite")
    for stage in ("switched", "opened"):
        move_until(stage, source, target)
        for pair in ((other, target), (target, other), (other, source), (target, source)):
            with pytest.raises(Refused):
                move(*pair)


@pytest.mark.slow
def test_moving_back_to_the_old_database_replaces_its_outdated_jobs(source: str, target: str):
    move(source, target)
    with closing(App(target)) as app:
        app.job(next(iter(app.jobs.list(state="ready"))).id).cancel()
    move(target, source)
    assert (is_open(source), is_open(target)) == (True, False)
    assert dump(source) == dump(target)


@pytest.mark.slow
@pytest.mark.parametrize(("table", "is_switched"), [("ready", False), ("finished", True)])
def test_move_fails_if_a_copied_table_differs_from_the_original(
    source: str, target: str, table: str, is_switched: bool
):
    run_sql(target, f"create trigger spoil after insert on relet.{table} begin update relet.{table} set epoch = 9; end")
    with pytest.raises(StoreError, match=f"table {table} differs"):
        move(source, target)
    assert is_open(target) is is_switched
    run_sql(target, "drop trigger spoil")
    move(source, target)
    assert dump(target) == dump(source)


TARGET_USES: dict[str, Callable[[App, Store], object]] = {
    "Workers are running": lambda _, store: Worker(store, lease_us=DAY),
    "already has events": lambda app, _: app.emit("paid"),
    "rows in its inbox": lambda app, _: run_sql(app.url, "insert into relet.inbox (task) values ('mail')"),
}


@pytest.mark.parametrize("reason", TARGET_USES)
def test_move_refuses_a_target_database_that_is_in_use_even_if_it_has_no_jobs(source: str, target: str, reason: str):
    with closing(App(target)) as app, closing(open_store(target)) as store:
        TARGET_USES[reason](app, store)
        with pytest.raises(Refused, match=reason):
            move(source, target)
    assert is_open(source)
    assert is_open(target)


def test_move_is_refused_if_a_worker_starts_after_the_initial_checks(source: str, target: str):
    with closing(App(source)) as app, ExitStack() as workers, open_move(source, target) as opened:
        app.task(name="other")(lambda: None)

        def start_worker(_: Progress) -> None:
            workers.enter_context(app.worker(queues=["other"]))
            until(lambda: run_sql(source, "select 1 from relet.session"))

        with pytest.raises(Refused, match="Workers are running"):
            opened.run(start_worker)
        assert is_open(source)


@pytest.mark.parametrize("engine", ["sqlite", POSTGRES])
def test_app_still_connected_to_a_moved_database_gets_an_error_with_the_new_url(
    new_store: NewStore, target: str, engine: str
):
    source = new_store(engine)
    own = sqlite3.connect(store_location(source)) if engine == "sqlite" else psycopg.connect(source)
    with closing(own), closing(App(source)) as app:
        mail = app.task(name="mail")(lambda: None)
        job = mail.options(unique="once").enqueue()
        move(source, target)
        if engine == "sqlite":
            own.execute("begin")
        for call in (
            mail.enqueue,
            mail.options(unique="once").enqueue,
            job.cancel,
            lambda: app.emit("paid"),
            mail.options(tx=own).enqueue,
        ):
            with pytest.raises(StoreMoved, match=target):
                call()


@pytest.mark.slow
def test_move_waits_for_an_open_transaction_that_has_enqueued_a_job(new_store: NewStore, target: str):
    source = new_store("postgres")
    waiting = (
        "select 1 from pg_locks join pg_database on oid = database where not granted and datname = current_database()"
    )
    with closing(App(source)) as app, ThreadPoolExecutor() as threads:
        mail = app.task(name="mail")(lambda: None)
        with psycopg.connect(source) as own:
            mail.options(tx=own).enqueue()
            moving = threads.submit(move, source, target)
            until(lambda: own.execute(waiting).fetchall())
        moving.result()
    assert len(dump(target)["ready"]) == 1


@pytest.mark.slow
def test_move_is_refused_if_the_source_and_target_urls_name_the_same_database(new_store: NewStore):
    url = new_store("postgres")
    with pytest.raises(UsageError, match="same store"):
        move(url, f"{url}{'&' if '?' in url else '?'}application_name=other")
    assert is_open(url)
