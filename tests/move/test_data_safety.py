"""A move copies every row, deletes no data without a warning, and jobs that were left behind are noticed."""

from contextlib import closing
from pathlib import Path

import pytest

from relet.errors import Refused
from relet.store.move import copier, postgres
from relet.store.move.leftovers import abandoned_stores
from relet.store.move.protocol import open_move
from relet.store.open import open_store, store_location
from tests.move.conftest import POSTGRES, NewStore, move, move_until, with_jobs
from tests.move.office import dump, run_sql
from tests.store.beds import file_bed
from tests.store.helpers import Worker, news, put, put_new
from tests.support.units import HOUR


@pytest.mark.parametrize("engine", ["sqlite", POSTGRES])
@pytest.mark.parametrize(("limit", "size"), [("PAGE_ROWS", 3), ("PAGE_BYTES", 200)])
def test_move_copies_tables_that_take_several_pages(
    new_store: NewStore, monkeypatch: pytest.MonkeyPatch, engine: str, limit: str, size: int
):
    monkeypatch.setattr(copier, limit, size)
    monkeypatch.setattr(postgres, "_FETCH_ROWS", 2)
    source, target = new_store(engine), new_store("sqlite")
    with closing(open_store(source)) as store:
        store.cancel_many(put(store, *news(13))[::2], "", "ann", 0)
    before = dump(source)

    move(source, target)

    assert dump(target) == before


@pytest.mark.parametrize("fate", ["deleted", "replaced"])
def test_repeated_move_is_refused_if_the_new_database_was_deleted_or_replaced(new_store: NewStore, fate: str):
    source, target = with_jobs(new_store("sqlite")), new_store("sqlite")
    move(source, target)
    if fate == "deleted":
        Path(store_location(target)).unlink()
    else:
        run_sql(target, "update relet.origin set name = 'another store'")

    with pytest.raises(Refused, match="has already moved"):
        move(source, target)


@pytest.mark.slow
def test_database_move_cannot_be_rolled_back_with_the_wrong_source_database(new_store: NewStore):
    source, target, unrelated = with_jobs(new_store("sqlite")), new_store("sqlite"), new_store("sqlite")
    move_until("switched", source, target)
    before = dump(target)

    with open_move(unrelated, target) as opened, pytest.raises(Refused, match="No move"):
        opened.roll_back()
    assert dump(target) == before


def test_plan_to_move_back_counts_the_jobs_that_would_be_overwritten(new_store: NewStore):
    """The plan for resuming an interrupted move counts none."""
    source, target = with_jobs(new_store("sqlite")), new_store("sqlite")
    move_until("opened", source, target)
    with open_move(source, target) as resumed:
        plan = resumed.plan()
    assert (plan.replaced, plan.obstacles) == ({}, [])

    move(source, target)
    with open_move(target, source) as back:
        assert back.plan().replaced == {"outdated jobs": 2}


def test_old_database_with_jobs_but_no_workers_is_reported_as_abandoned(tmp_path: Path):
    with closing(file_bed(tmp_path)) as bed:
        store = bed.open()
        put_new(store)
        bed.advance(HOUR)
        worker = Worker(store)
        current_url = f"sqlite:///{tmp_path}/new.db"
        assert list(abandoned_stores(tmp_path, current_url, store.now())) == []

        worker.leave()

        assert list(abandoned_stores(tmp_path, current_url, store.now())) == [(tmp_path / "relet.db", 1, store.now())]
