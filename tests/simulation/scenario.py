"""One simulated scenario with workers and clients.

A period of random faults (the storm) is followed by a calm period, in which every job must finish.
"""

import json
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from random import Random
from typing import Any

from msgspec.structs import replace

from relet.clock import MS, SECOND, Ids
from relet.errors import NotFound, StoreUnavailable
from relet.job.job import NewJob, Options
from relet.maintain.dependencies import ResolveDependencies
from relet.maintain.protocol import MaintenanceTask
from relet.maintain.repair import RepairWaiting
from relet.maintain.schedules import FireSchedules
from relet.rules.limits.limits import QueueRule, parse_rates
from relet.runtime.events import silent
from relet.store.port.store import Store
from relet.work.claiming.config import WorkerConfig
from tests.simulation.breakers import breakers, close_call, declare, guarded_jobs, open_call
from tests.simulation.checker import InvariantChecker, Violation
from tests.simulation.dependencies import check_dependencies, dependency_graph
from tests.simulation.executor import TASK, kinds
from tests.simulation.keyed_limits import limited_job, rules
from tests.simulation.network import Network
from tests.simulation.node import Node
from tests.simulation.schedules import NAME, check_firings, ticking
from tests.simulation.standby import SlowAcquireSeat
from tests.simulation.world import Process, StoreClock, World
from tests.store.beds import Bed
from tests.store.invariants import check_invariants

LEASE_US = 4 * SECOND
HEARTBEAT_US = 1_300 * MS
BUSY_HEARTBEAT_US = 500 * MS
OUTAGE_GRACE_US = 3 * SECOND
"""Some faults outlast it, and others do not."""
SLOTS = 3
STORM_US = 16 * SECOND
CALM_US = 150 * SECOND
"""Time after the fault period within which every job must finish."""

Make = Callable[[World, Network, InvariantChecker, str, WorkerConfig], Node]


@dataclass
class Order:
    """A job that a client enqueues, with its kind."""

    job: NewJob
    kind: str
    acknowledged_id: bytes | None = None
    """The job id that the store acknowledged. It differs from the job's own id after deduplication."""


@dataclass
class Result:
    """The result of simulating one seed."""

    seed: int
    violation: str = ""
    log: list[str] = field(default_factory=list[str])
    seconds: float = 0.0
    calls: int = 0
    refused: int = 0


class Scenario:
    """Plan and run the clients, workers and faults of one seed."""

    def __init__(self, seed: int, bed: Bed, store: Store, world: World, make: Make = Node) -> None:
        self.world = world
        self.bed = bed
        self.checker = InvariantChecker(world, LEASE_US, SLOTS)
        self.wire = Network(world, store, self.checker)
        self._make = make
        self._rules = breakers(Random(f"circuits {seed}")) if seed % 5 == 4 else {}
        self._config = WorkerConfig(SLOTS, 500, LEASE_US, HEARTBEAT_US, 2 * SECOND, tasks=(TASK,), breakers=self._rules)
        self._config = replace(self._config, seat="s" if seed % 7 == 5 else "")
        if seed % 4 == 2:
            self._config = replace(self._config, busy_heartbeat_us=BUSY_HEARTBEAT_US, outage_grace_us=OUTAGE_GRACE_US)
        self.checker.turns.trusts = self._trusts
        self._ids = Ids(StoreClock(world), world.rng)
        self._client = Process("client")
        self.orders: list[Order] = []
        self.meddled: set[bytes] = set()
        """Jobs that were cancelled by an operator or replaced through a unique key."""
        self.nodes: dict[str, Node] = {}
        self._seed = seed
        self._bound: list[NewJob] = []
        self._open = 0
        """Number of client calls that must still succeed before the simulation can end."""

    # ── workers and clients ───────────────────────────────────────────────────────────────────────────────────────
    def _start_workers(self) -> None:
        for number in range(self.world.rng.choice((2, 3))):
            self._boot(f"node-{number}")

    def _boot(self, name: str) -> None:
        node = self._make(self.world, self.wire, self.checker, name, self._config)
        node.on_death = self._died
        node.more_maintenance = self._more_maintenance
        node.on_gone = lambda gone: self.world.after(self._pause(), lambda: self._boot(gone.process.name))
        self.nodes[name] = node

    def _more_maintenance(self, node: Node) -> list[MaintenanceTask]:
        """Return the additional maintenance tasks that this seed's scenario needs."""
        tasks: list[MaintenanceTask] = (
            [FireSchedules(node.ids, node.dispatcher.notify_work, silent)] if self._seed % 3 == 2 else []
        )
        if self._seed % 3 == 1 or self._keyed:
            tasks += [ResolveDependencies(), RepairWaiting(node.dispatcher.notify_work, self._alarm)]
        if self._config.seat:
            rank = int(node.process.name[-1])
            leaving = lambda: node.consumer.stopping  # noqa: E731  named for readability
            returns = self._seed % 2 == 0
            tasks.append(
                SlowAcquireSeat(
                    "s", rank, lambda: node.session_id, leaving, node.dispatcher.seat_changed, silent, failback=returns
                )
            )
        return tasks

    def _trusts(self, session: bytes) -> bool:
        holders = [node for node in self.nodes.values() if node.process.alive and node.runner.session == session]
        return any(node.heartbeat.live and node.clock.steady() < node.heartbeat.deadline for node in holders)

    @property
    def _keyed(self) -> bool:
        """Whether this seed uses keyed limits. The choice is independent of the scenario type, `seed % 3`."""
        return self._seed // 3 % 3 == 0

    def _alarm(self, event: str, /, **fields: Any) -> None:
        raise Violation(f"I10: {event}: {fields}")

    def _pause(self) -> int:
        return self.world.between(100 * MS, 4 * SECOND)

    def _died(self, node: Node) -> None:
        """Restart a dead worker after a pause.

        Sometimes its session is also reclaimed early, as by a worker on its host.
        """
        self.world.after(self._pause(), lambda: self._boot(node.process.name))
        if self.world.chance(0.5):
            for session in node.sessions[-1:]:
                self.world.after(SECOND, lambda session=session: self._bury(session))

    def _bury(self, session: bytes) -> None:
        self._call(lambda store: store.reclaim(session, "its process is gone"), lambda _: None, again=False)

    def _call(self, call: Callable[[Any], Any], then: Callable[[Any], None], *, again: bool = True) -> None:
        """Make a client call. With `again`, retry until it succeeds."""

        def failed(_: Exception) -> None:
            if again:
                self.world.after(self._pause(), lambda: self._call(call, then))

        self.wire.call(self._client, call, then, failed)

    def _order(self) -> None:
        """Enqueue a few random jobs in one call."""
        rng = self.world.rng
        chosen = rng.choices(
            ["quick", "slow", "stubborn", "fail once", "fail", "snooze", "hang", "poison"],
            [12, 2, 1, 3, 1, 2, 1, 1],
            k=rng.choice((1, 1, 2, 4)),
        )
        if sum(order.kind == "poison" for order in self.orders):
            chosen = [kind if kind != "poison" else "quick" for kind in chosen]
        orders = [self._new(kind) for kind in chosen]
        self.orders += orders

        def acknowledged(answers: Any) -> None:
            for order, answer in zip(orders, answers, strict=True):
                order.acknowledged_id = answer.job_id
            self.checker.note(f"client is told of {len(answers)} jobs")

        self._call(lambda store: store.enqueue([order.job for order in orders]), acknowledged)

    def _new(self, kind: str) -> Order:
        rng = self.world.rng
        args = json.dumps(kinds(rng.choice((1, 5 * MS, 300 * MS, SECOND)))[kind])
        unique = rng.choice("abc") if kind == "quick" and rng.random() < 0.3 else None
        timeout = 3 * SECOND if kind == "hang" else None
        delay = rng.choice((0, 0, 0, SECOND, 3 * SECOND))
        options = Options(timeout_us=timeout, unique=unique, fair=rng.choice((None, None, "a", "b")))
        conflict = rng.choice(("existing", "replace")) if unique else "existing"
        job = NewJob(self._ids.job(), TASK, args=args, options=options, delay_us=delay, on_conflict=conflict)
        return Order(job, kind)

    def _cancel(self) -> None:
        if self.orders:
            job_id = self.world.rng.choice(self.orders).job.id
            self.meddled.add(job_id)
            self._call(lambda store: store.cancel(job_id, "not needed", "ann", SECOND), lambda _: None)

    def _limit(self, rng: Random) -> None:
        """Set, change or remove the queue's limits at random."""
        rates = rng.choice(("", "3/s", "4/2s", "3/s;20/10s", "9/3s"))
        rule = QueueRule(
            rng.choice((None, 1, 2, 3, 4)), rng.choice((None, None, 1, 2)), parse_rates(rates) if rates else ()
        )
        self._call(lambda store: store.limit_queue("default", rule, "ann"), lambda _: None)

    def _required_call(self, call: Callable[[Any], Any], then: Callable[[], None] = lambda: None) -> None:
        """Make a client call that must succeed before the simulation can end."""
        self._open += 1

        def acknowledged(_: Any) -> None:
            self._open -= 1
            then()

        self._call(call, acknowledged)

    def _fan(self, own: Random) -> None:
        jobs, batches = dependency_graph(own, Ids(StoreClock(self.world), own))
        self._required_call(lambda store: store.enqueue(jobs, batches), lambda: self._bound.extend(jobs))
        if own.random() < 0.2:
            job_id = own.choice(jobs).id
            self.checker.cancelled.add(job_id)
            self.world.after(
                own.randint(0, 3 * SECOND),
                lambda: self._required_call(lambda store: store.cancel(job_id, "", "ann", SECOND)),
            )

    def _keys(self, own: Random) -> None:
        for name, rule in rules(own).items():
            set_limit = partial(self._required_call, partial(_set_gate, name, rule))
            self.world.at(own.randint(0, 6 * SECOND), set_limit)
        for _ in range(own.randint(2, 5)):
            made = [limited_job(own, Ids(StoreClock(self.world), own)) for _ in range(own.choice((1, 2, 4, 6)))]
            self.world.at(
                own.randint(0, STORM_US * 3 // 4),
                partial(self._enqueue_orders, [Order(job, kind) for kind, job in made]),
            )
        for _ in range(own.choice((0, 0, 1, 2))):
            pause = partial(
                _pause_gate, own.choice(("at once", "rated")), own.choice((None, "x")), own.randint(1, 5) * SECOND
            )
            self.world.at(own.randint(6 * SECOND, STORM_US), partial(self._call, pause, lambda _: None))
        if own.random() < 0.3:
            self.world.at(own.randint(0, STORM_US), partial(self._cancel_one_of, own))

    def _enqueue_orders(self, orders: list[Order]) -> None:
        self.orders += orders

        def acknowledged(answers: Any) -> None:
            for order, answer in zip(orders, answers, strict=True):
                order.acknowledged_id = answer.job_id
            self._call(lambda store: store.resolve_dependencies(100), lambda _: None, again=False)

        self._call(lambda store: store.enqueue([order.job for order in orders]), acknowledged)

    def _cancel_one_of(self, own: Random) -> None:
        jobs = [order.job.id for order in self.orders if order.job.options.gates]
        if jobs:
            job_id = own.choice(jobs)
            self.meddled.add(job_id)
            self._call(lambda store: store.cancel(job_id, "not needed", "ann", SECOND), lambda _: None)

    def _circuits(self, own: Random) -> None:
        """Plan how an operator opens and closes the breaker around the external call.

        The request to open may arrive late, so the breaker is closed once more at the end.
        """
        world = self.world
        for at, call in (
            (0, partial(declare, self._rules)),
            (own.randint(SECOND, 5 * SECOND), open_call),
            (own.randint(6 * SECOND, STORM_US), close_call),
            (STORM_US + 12 * SECOND, close_call),
        ):
            world.at(at, partial(self._required_call, call))
        for _ in range(own.randint(1, 3)):
            jobs = guarded_jobs(own, Ids(StoreClock(world), own))
            world.at(
                own.randint(0, STORM_US * 3 // 4), partial(self._enqueue_orders, [Order(job, "meet") for job in jobs])
            )

    def _tick(self, own: Random) -> None:
        schedule = ticking(own)
        self._required_call(lambda store: store.put_schedule(schedule, "ann"))
        for _ in range(own.choice((0, 0, 1, 3))):
            job_id = Ids(StoreClock(self.world), own).job()
            trigger = partial(self._trigger, job_id)
            self.world.at(own.randint(4 * SECOND, STORM_US), partial(self._required_call, trigger))
        self.world.at(
            STORM_US + 5 * SECOND, lambda: self._required_call(lambda store: store.pause_schedule(NAME, "ann", ""))
        )

    @staticmethod
    def _trigger(job_id: bytes, store: Any) -> Any:
        try:
            return store.trigger_schedule(NAME, "ann", job_id, force=True)
        except NotFound:  # the call that creates the schedule has not arrived yet, so retry
            raise StoreUnavailable(f"schedule {NAME} is not there yet") from None

    # ── faults ────────────────────────────────────────────────────────────────────────────────────────────────────
    def _some_node(self) -> Node:
        return self.world.rng.choice(list(self.nodes.values()))

    def _freeze(self) -> None:
        node, us = self._some_node(), self.world.between(SECOND, 4 * LEASE_US)
        node.process.frozen_until = self.world.now + us
        self.checker.note(f"{node.process.name} is frozen for {us / 1e6:.1f} s")

    def _cut(self) -> None:
        node, us = self._some_node(), self.world.between(SECOND, 2 * LEASE_US)
        node.process.cut_until = self.world.now + us
        self.checker.note(f"{node.process.name} is cut off for {us / 1e6:.1f} s")

    def _away(self, shortest_us: int = SECOND) -> None:
        us = self.world.between(shortest_us, 2 * LEASE_US)
        self.wire.down_until = self.world.now + us
        for node in self.nodes.values():
            node.process.faulted_at = self.wire.down_until
        self.checker.note(f"the store is away for {us / 1e6:.1f} s")

    def _outage_under_slow_job(self) -> None:
        self._enqueue_orders([self._new("slow")])
        self.world.after(SECOND, partial(self._away, LEASE_US))

    def _jump(self) -> None:
        us = self.world.rng.choice((-1, 1)) * self.world.between(SECOND, 2 * SECOND)
        self.world.set_clock(us)
        self.checker.note(f"the clock is set by {us / 1e6:+.1f} s")

    def _block_loop(self, own: Random) -> None:
        own.choice(list(self.nodes.values())).runner.executors.loop.block(own.randint(SECOND, 2 * LEASE_US))

    def _kill(self) -> None:
        self._some_node().die("killed")

    def _drain(self) -> None:
        self._some_node().drain(self.world.rng.choice((0, 500 * MS, 5 * SECOND)))

    def _plan(self) -> None:
        rng, world = self.world.rng, self.world
        for _ in range(rng.randint(4, 9)):
            world.at(world.between(0, STORM_US * 3 // 4), self._order)
        for _ in range(rng.randint(0, 2)):
            world.at(world.between(0, STORM_US), self._cancel)
        faults = [self._freeze, self._cut, self._kill, self._drain, self._away, self._jump]
        for what in rng.choices(faults, [5, 3, 4, 2, 1, 1], k=rng.randint(0, 8)):
            world.at(world.between(SECOND, STORM_US), what)
        if self._seed % 3 == 0:
            own = Random(self._seed)  # a separate generator leaves the rest of the scenario unchanged
            for _ in range(own.randint(1, 4)):
                world.at(own.randint(0, STORM_US), partial(self._limit, own))
        if self._seed % 3 == 1:
            own = Random(self._seed)
            for _ in range(own.randint(1, 3)):
                world.at(own.randint(0, STORM_US * 3 // 4), partial(self._fan, own))
        if self._seed % 3 == 2:
            own = Random(self._seed)
            world.at(own.randint(0, SECOND), partial(self._tick, own))
        if self._config.outage_grace_us:
            world.at(world.between(0, STORM_US // 2), self._outage_under_slow_job)
        if self._keyed:
            world.at(0, partial(self._keys, Random(f"keys {self._seed}")))
        if self._rules:
            self._circuits(Random(f"calls {self._seed}"))
        if self._seed % 11 >= 8:
            own = Random(f"loops {self._seed}")
            for _ in range(own.randint(2, 4)):
                world.at(own.randint(0, STORM_US), partial(self._block_loop, own))
        world.at(STORM_US, self._calm)

    def _calm(self) -> None:
        self.wire.stormy = False
        self.wire.down_until = min(self.wire.down_until, self.world.now)
        for node in self.nodes.values():
            node.process.cut_until = min(node.process.cut_until, self.world.now)
        self.checker.note("the storm is over")

    # ── running and final checks ──────────────────────────────────────────────────────────────────────────────────
    def play(self) -> None:
        """Run the whole scenario. Raise `Violation` if an invariant breaks."""
        self._plan()
        self._start_workers()
        next_check_at = 0

        def done() -> bool:
            nonlocal next_check_at
            if self.world.now < STORM_US + (6 * SECOND if self._seed % 3 == 2 else 0) or self.world.now < next_check_at:
                return False
            next_check_at = self.world.now + SECOND
            return self._open == 0 and all(order.acknowledged_id for order in self.orders) and self._live() == 0

        self.world.run(STORM_US + CALM_US, done)
        self._check_rows()

    def _live(self) -> int:
        return sum(
            self.bed.rows(f"select count(*) from relet.{table}")[0][0]
            for table in ("waiting", "scheduled", "ready", "running")
        )

    def _check_rows(self) -> None:
        stuck = self.bed.rows(
            "select 'running', job_id from relet.running union all select 'ready', job_id from relet.ready"
            " union all select 'scheduled', job_id from relet.scheduled union all select 'waiting', job_id from relet.waiting"
        )
        if stuck:
            raise Violation(f"I1: not ended in the calm: {[(where, job_id.hex()[-6:]) for where, job_id in stuck]}")
        check_invariants(self.bed)
        present = {job_id for (job_id,) in self.bed.rows("select id from relet.job")}
        for order in self.orders:
            if order.acknowledged_id not in present:
                raise Violation(f"I1: an acknowledged job is gone: {order.kind}")
        self._check_outcomes()
        check_dependencies(self.bed, self.checker, self._bound)
        if self._seed % 3 == 2:
            check_firings(self.bed)

    def _check_outcomes(self) -> None:
        finished = {
            row[0]: row[1:]
            for row in self.bed.rows("select job_id, outcome, attempt, epoch, error from relet.finished")
        }
        dead = {row[0]: row[1:] for row in self.bed.rows("select job_id, reason, attempt, crashes from relet.dead")}
        for order in self.orders:
            job_id = order.job.id
            if (
                job_id in self.meddled
                or order.acknowledged_id != job_id
                or (order.job.options.unique and job_id in finished)
            ):
                continue
            expected = {"poison": "poison", "fail": "attempts", "hang": "attempts"}.get(order.kind, "succeeded")
            got = dead[job_id][0] if job_id in dead else finished[job_id][0]
            if got != expected:
                raise Violation(f"I7: a job that is {order.kind!r} came to {got!r}, not {expected!r}")
            paid = finished[job_id][1] if job_id in finished else 0
            if paid != (order.kind == "fail once") and expected == "succeeded":
                raise Violation(f"I7: a job that is {order.kind!r} paid {paid} attempts")


def _set_gate(name: str, rule: QueueRule, store: Any) -> Any:
    return store.set_limit(name, rule, "ann")


def _pause_gate(name: str, key: str | None, us: int, store: Any) -> Any:
    return store.pause_limit(name, key, store.now() + us, "ann")
