"""A randomized test on a real store: despite crashes, bugs and operator actions, an order is paid once or
not at all.
"""

# The harness has no public method for killing a worker at random.
# pyright: reportPrivateUsage=false

import os
from collections import Counter
from contextlib import suppress
from random import Random

import pytest

from relet import App, Flow, Job, current
from relet.errors import Refused
from relet.testing import Harness
from tests.store.beds import Bed
from tests.support.loops import repeat_while
from tests.work.flows.conftest import postgres_in_ci
from tests.work.flows.queries import row
from tests.work.flows.shop import Shop

LIVES = int(os.environ.get("RELET_TEST_ORDERS", "12"))


class World:
    def __init__(self, app: App, t: Harness, bed: Bed) -> None:
        self.app, self.t, self.store, self.shop = app, t, bed.open(), Shop(app)

        @app.task(name="parent")
        def parent(flow: Flow) -> None:
            flow.run(self.shop.order.call())

        self.parent = parent

    def live(self, rng: Random) -> Job[None]:
        job = rng.choice((self.shop.order, self.parent)).enqueue()
        fails, kills = rng.choice((0.1, 0.6)), rng.choice((0.03, 0.2))

        def at(_place: str) -> None:
            if rng.random() < 0.02:
                job.cancel()
            if rng.random() < 0.05:  # Simulate a frozen worker, which continues although its job was reclaimed.
                self.store.reclaim(row(self.app, self.app.job(current().job_id)).session_id or b"", "frozen")
            if rng.random() < fails:
                raise rng.choice((ValueError, ValueError, NameError))

        self.shop.at = at
        for _ in range(rng.randrange(5, 25)):
            self.t._work_with_faults(lambda _row, _written: rng.random() > kills, lambda: None)
            self.t._skip_ahead()
            self.person(rng, job)
        return job

    def live_with_bugs(self, rng: Random) -> Job[None]:
        """Run an order whose only faults are bugs and crashes, and retry it whenever it is dead."""
        job = rng.choice((self.shop.order, self.parent)).enqueue()

        def at(_place: str) -> None:
            if rng.random() < 0.7:
                raise rng.choice((NameError, TypeError, AttributeError))

        self.shop.at = at
        for _ in range(20):
            self.t._work_with_faults(lambda _row, _written: rng.random() > 0.1, lambda: None)
            self.t._skip_ahead()
            self.store.retry_dead(job.id.bytes, None, "bob")
        return job

    def person(self, rng: Random, job: Job[None]) -> None:
        with suppress(Refused):
            if rng.random() < 0.04:
                job.cancel()
            elif rng.random() < 0.4:
                self.store.undo_dead(job.id.bytes, "ann")
            elif rng.random() < 0.5:
                self.store.retry_dead(job.id.bytes, None, "bob")

    def clear_up(self, job: Job[None]) -> None:
        """Stop injecting failures, and undo the flow as an operator would if it is a dead letter."""
        self.shop.breaks()
        self.t.run_until_idle(skip_ahead=True)
        with suppress(Refused):
            self.store.undo_dead(job.id.bytes, "ann")
        for _ in repeat_while(
            lambda: self.t.run_until_idle(skip_ahead=True) or self.app.dead.list(task="order.undo"), limit=10
        ):
            for letter in self.app.dead.list(task="order.undo"):
                self.app.dead.retry(letter.id)


@pytest.mark.slow
@postgres_in_ci
def test_purchase_is_charged_once_or_fully_refunded_despite_random_failures(app: App, t: Harness, bed: Bed):
    world, ends = World(app, t, bed), Counter[str]()
    for seed in range(LIVES):
        world.clear_up(world.live(Random(seed)))
        ends = Counter(row(app, order).state for order in t.enqueued(world.shop.order))
        booked = bed.rows("select coalesce(sum(n), 0) from sale")[0][0]
        assert (world.shop.money, booked) == (105 * ends["succeeded"], ends["succeeded"]), f"seed {seed}"
    assert ends["succeeded"]
    assert world.shop.refunds


@pytest.mark.slow
@postgres_in_ci
def test_bugs_and_crashes_never_make_a_flow_undo_a_payment(app: App, t: Harness, bed: Bed):
    world = World(app, t, bed)
    for seed in range(LIVES // 2):
        job = world.live_with_bugs(Random(seed))
        world.shop.breaks()
        t.run_until_idle(skip_ahead=True)
        world.store.retry_dead(job.id.bytes, None, "bob")
        t.run_until_idle(skip_ahead=True)
        assert (job.state, world.shop.money, world.shop.refunds) == ("succeeded", 105 * (seed + 1), {}), f"seed {seed}"
