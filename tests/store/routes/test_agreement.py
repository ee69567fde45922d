"""The same calls give the same answers and the same stored jobs, whichever engine and route writes them."""

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from relet.clock import SECOND
from relet.errors import UsageError
from relet.job.dependencies import mark_parents
from relet.job.job import After, NewJob, Options
from relet.store.jobs import enqueue_routes
from relet.store.jobs.enqueue_routes import Route, choose_route
from tests.store.beds import Bed, PostgresBed, file_bed
from tests.store.conftest import CLUSTERS
from tests.store.invariants import check_invariants
from tests.store.routes.players import CallerPlayer, GeneralPlayer, Player, Record, TransactionPlayer
from tests.store.routes.sequences import LIMIT, START, CloseQueue, Enqueue, Step, id_of, random_sequence
from tests.support.tiers import SCALE

SEQUENCES = 50 * SCALE
ROUTES: dict[str, tuple[str, type[Player]]] = {
    "SQLite, general": ("sqlite", GeneralPlayer),
    "SQLite, fast": ("sqlite", Player),
    "SQLite, app.transaction()": ("sqlite", TransactionPlayer),
    "SQLite, tx=": ("sqlite", CallerPlayer),
    "PostgreSQL, general": ("postgres", GeneralPlayer),
    "PostgreSQL, fast": ("postgres", Player),
    "PostgreSQL, app.transaction()": ("postgres", TransactionPlayer),
    "PostgreSQL, tx=": ("postgres", CallerPlayer),
    "cluster": ("cluster", Player),
    "cluster, relay": ("relay", Player),
}


class Routes:
    """Plays sequences on every route, each time on an empty store."""

    def __init__(self, postgres: PostgresBed, folder: Path) -> None:
        self._postgres = postgres
        self._folder = folder

    def play(self, steps: list[Step]) -> Iterator[tuple[str, list[Record]]]:
        for number, (name, (engine, player_class)) in enumerate(ROUTES.items()):
            bed = self._empty_bed(engine, self._folder / str(number))
            try:
                player = player_class(bed)
                records = [player.play(step) for step in steps]
                check_invariants(bed)
            finally:
                bed.close()
            yield name, records

    def _empty_bed(self, engine: str, folder: Path) -> Bed:
        if engine == "postgres":
            self._postgres.empty()
            return self._postgres
        if engine in CLUSTERS:
            from tests.store.simulated_cluster import ClusterBed  # The other engines also run with an older apsw.

            return ClusterBed(relayed=engine == "relay")
        folder.mkdir()
        return file_bed(folder)


@pytest.fixture
def routes(postgres_bed: PostgresBed, tmp_path: Path) -> Routes:
    return Routes(postgres_bed, tmp_path)


def check_agreement(routes: Routes, steps: list[Step]) -> list[Record]:
    """Fail at the first step after which a route differs from the first route. Return the common result."""
    results = routes.play(steps)
    _, expected = next(results)
    for name, records in results:
        for number, (record, wanted) in enumerate(zip(records, expected, strict=True)):
            assert record == wanted, f"The route {name!r} differs after step {number}: {steps[number]}"
    return expected


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(SEQUENCES))
def test_routes_agree_on_a_random_sequence(routes: Routes, seed: int):
    check_agreement(routes, random_sequence(seed))


def test_random_sequences_reach_every_route():
    calls = [step for seed in range(50) for step in random_sequence(seed) if isinstance(step, Enqueue)]
    offers = (enqueue_routes.SQLITE_ROUTES, enqueue_routes.POSTGRES_ROUTES, enqueue_routes.POSTGRES_CALLER_ROUTES)
    chosen = set[Route]()
    for call in calls:
        with suppress(UsageError):  # Some calls have a dependency cycle.
            chosen |= {choose_route(mark_parents(call.jobs), call.batches, offered) for offered in offers}

    assert chosen == set(Route)


def job(number: int, *parents: int, queue: str = "default", on_conflict: Any = "existing", **options: Any) -> NewJob:
    after = tuple(After(id_of(parent)) for parent in parents)
    return NewJob(id_of(number), "t", queue, options=Options(**options), on_conflict=on_conflict, after=after)


@pytest.mark.slow
@pytest.mark.parametrize(
    "jobs",
    [
        pytest.param([job(1, unique="k", order="x"), job(2, unique="k")], id="first has an order key"),
        pytest.param([job(1, unique="k", fair="ann", queue="tenants"), job(2, unique="k")], id="first has a tenant"),
        pytest.param([job(1, unique="k", gates=((LIMIT, "", 1),)), job(2, unique="k")], id="first has a limit"),
        pytest.param([job(1, 3, unique="k"), job(2, unique="k"), job(3)], id="first precedes its parent"),
        pytest.param([job(3, 2), job(1, unique="k"), job(2, unique="k")], id="second has an earlier child"),
        pytest.param([job(1, unique="k", expires_us=SECOND), job(2, unique="k")], id="second never expires"),
    ],
)
def test_first_of_two_duplicates_in_a_call_is_kept(routes: Routes, jobs: list[NewJob]):
    records = check_agreement(routes, [*START, Enqueue(tuple(jobs))])

    assert records[-1]["unique_key"] == [("#1", "t", "k")]


@pytest.mark.slow
def test_duplicate_that_the_first_job_waits_for_gets_the_key_first(routes: Routes):
    (record,) = check_agreement(routes, [Enqueue((job(1, 2, unique="k"), job(2, unique="k")))])

    assert [row[0] for row in record["ready"]] == ["#2"]
    assert [row[0] for row in record["waiting"]] == ["#1"]


@pytest.mark.slow
def test_child_of_a_job_that_is_replaced_in_the_same_call_waits_for_the_replacement(routes: Routes):
    jobs = (job(1), job(2, 1, unique="k"), job(3, unique="k", on_conflict="replace"), job(4, 2))

    (record,) = check_agreement(routes, [Enqueue(jobs)])

    assert [row[:2] for row in record["edge"] if row[0] == "#4"] == [("#4", "#3")]


@pytest.mark.slow
def test_closed_queue_refuses_a_duplicate(routes: Routes):
    steps = [Enqueue((job(1, unique="k"),)), CloseQueue("default"), Enqueue((job(2, unique="k"),))]

    assert check_agreement(routes, steps)[-1]["answer"].startswith("Refused")


@pytest.mark.slow
@pytest.mark.parametrize("options", [{}, pytest.param({"order": "x"}, marks=pytest.mark.slow)])
def test_repeating_a_job_id_creates_no_second_job(routes: Routes, options: dict[str, str]):
    call = Enqueue((job(1, **options),))

    first, second = check_agreement(routes, [call, call])

    assert second == first


def once(number: int, key: str, **fields: Any) -> Enqueue:
    return Enqueue((replace(job(number, **fields), idempotency_key=key),))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("steps", "owner"),
    [
        pytest.param([once(1, "p"), once(2, "p")], "#1", id="repeat"),
        pytest.param([once(1, "p"), once(1, "p")], "#1", id="lost reply"),
        pytest.param([once(1, "p"), CloseQueue("default"), once(2, "p")], "#1", id="repeat into a closed queue"),
        pytest.param([CloseQueue("closable"), once(1, "p", queue="closable"), once(2, "p")], "#2", id="refused first"),
        pytest.param([Enqueue((job(1, unique="k"),)), once(2, "p", unique="k"), once(3, "p")], "#1", id="duplicate"),
        pytest.param([once(1, "p", queue="tenants"), once(2, "p")], "#1", id="shared queue"),
        pytest.param([once(1, "p", gates=((LIMIT, "", 1),)), once(2, "p")], "#1", id="limit"),
        *(
            pytest.param([*before, once(1, "p", **fields), *after], owner, id=f"{next(iter(fields))}, {case}")
            for fields in ({"fair": "bob", "queue": "closable"}, {"order": "x", "queue": "closable"})
            for case, before, after, owner in (
                ("lost reply", [], [once(1, "p", **fields)], "#1"),
                ("repeat", [], [once(2, "p", **fields)], "#1"),
                ("repeat into a closed queue", [], [CloseQueue("closable"), once(2, "p", **fields)], "#1"),
                ("refused first", [CloseQueue("closable")], [once(2, "p")], "#2"),
            )
        ),
    ],
)
def test_idempotency_key_of_a_single_job_leads_to_the_job_that_was_kept(routes: Routes, steps: list[Step], owner: str):
    last = check_agreement(routes, [*START, *steps])[-1]

    assert last["idempotency_key"] == [(owner, "p")]
    assert last["answer"][0][0] == owner
