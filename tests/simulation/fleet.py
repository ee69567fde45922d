"""Simulated workers with default durations, for tests that write their situation out."""

import json

from msgspec.structs import replace

from relet.clock import MINUTE, SECOND, Ids
from relet.job.job import NewJob
from relet.settings import Settings
from relet.work.claiming.config import worker_config
from tests.simulation.checker import InvariantChecker
from tests.simulation.executor import TASK
from tests.simulation.network import Network
from tests.simulation.node import Node
from tests.simulation.simulate import SimulatedBed
from tests.simulation.world import StoreClock, World

JOB_US = 8 * MINUTE


class Fleet:
    """Workers on a calm network."""

    def __init__(self) -> None:
        self.world = World(0)
        self.bed = SimulatedBed(self.world)
        self.checker = InvariantChecker(self.world, 90 * SECOND, slots=2)
        self.network = Network(self.world, self.bed.store, self.checker)
        self.network.stormy = False

    def start_worker(self, **settings: str) -> Node:
        config = worker_config(Settings.load({"slots": 1, **settings}, env={}), {}, {}, {})
        return Node(self.world, self.network, self.checker, "node", replace(config, tasks=(TASK,)))

    def start_job(self, start_delay_us: int = 0, **settings: str) -> Node:
        """Start a worker, and give it the job when most of an idle heartbeat interval has passed."""
        holder = self.start_worker(**settings)
        holder.start_delay_us = start_delay_us
        self.wait(27)
        self.enqueue(JOB_US)
        self.world.run(self.world.now + MINUTE, lambda: bool(holder.runner.runs))
        self.wait(0.1)
        return holder

    def enqueue(self, duration_us: int) -> None:
        args = json.dumps({"does": "return", "us": duration_us})
        self.bed.store.enqueue([NewJob(Ids(StoreClock(self.world), self.world.rng).job(), TASK, args=args)])

    def wait(self, seconds: float) -> None:
        until = self.world.now + round(seconds * SECOND)
        self.world.at(until, lambda: None)
        self.world.run(until, lambda: False)

    def outage(self, seconds: float) -> None:
        self.network.down_until = self.world.now + round(seconds * SECOND)
        self.wait(seconds)

    def cut_off(self, node: Node, seconds: float) -> None:
        node.process.cut_until = self.world.now + round(seconds * SECOND)

    def claims(self) -> int:
        return max(job.epoch for job in self.checker.jobs.values())

    def claims_until_success(self) -> int:
        self.world.run(self.world.now + 3 * JOB_US, lambda: bool(self.checker.succeeded))
        assert self.checker.succeeded
        return self.claims()
