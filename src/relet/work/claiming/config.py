"""Convert a worker's settings into the values that its components need, with durations in microseconds."""

from __future__ import annotations

import os
from collections.abc import Mapping

import msgspec

from relet.job.breaker import Breaker, BreakerRule, rules_of
from relet.runtime.clock import SECOND
from relet.runtime.version import __version__
from relet.settings import Settings
from relet.store.port.values import SessionInfo
from relet.work.registry import Registry
from relet.work.system.host import host_name
from relet.work.system.lease_process import LeaseProcessConfig

FEW_SLOTS = 32


class WorkerConfig(msgspec.Struct, frozen=True):
    """The settings that `Consumer` and `Heartbeat` need. Durations are in microseconds."""

    slots: int = 10
    turn_size: int = 500
    lease_us: int = 90 * SECOND
    heartbeat_us: int = 30 * SECOND
    poll_us: int = 2 * SECOND
    queues: Mapping[str, int] = msgspec.field(default_factory=dict[str, int])
    """The weight of each queue, where "*" matches all other queues.

    If empty, all queues are served with equal weight.
    """
    known_queues: tuple[str, ...] = ("default",)
    """The queues to claim from right at startup if the worker serves all queues.

    Others are discovered from the store.
    """
    tasks: tuple[str, ...] = ()
    offers: tuple[str, ...] = ()
    tier: int = 0
    tier_wait_us: int = 5 * SECOND
    seat: str = ""
    """The name shared by a group of workers of which only one claims jobs while the others stand by, or ""."""
    breakers: Mapping[str, BreakerRule] = msgspec.field(default_factory=dict[str, BreakerRule])
    """The circuit breakers that the app's code declares, by name."""
    durable_claims: bool = True

    @property
    def max_claims_per_turn(self) -> int:
        """The maximum number of jobs to claim in one transaction.

        It is at most half of the worker's slots, so that some jobs can run while the store is claiming others.
        """
        return max(1, min(self.turn_size, self.slots // 2))

    @property
    def has_few_slots(self) -> bool:
        """Whether the worker has so few slots that it is cheapest to refill them all in one transaction.

        A transaction's fixed cost then outweighs its cost per job. Such a worker may exceed `max_claims_per_turn` to
        refill the slots that the same transaction frees.
        """
        return self.slots <= FEW_SLOTS

    @property
    def can_rely_on_notifier(self) -> bool:
        """Whether the worker can rely on being notified of every new job that it may claim.

        It cannot if it has special capabilities (`offers`) or a standby delay (`tier`). The store ignores both when it
        chooses a worker to wake, so it may wake a different one.
        """
        return not (self.offers or self.tier)

    @property
    def margin_us(self) -> int:
        """The safety margin of the lease.

        The worker gives up an unrenewed lease this long before it expires, to cancel its runs in time.
        """
        return self.lease_us // 10

    @property
    def younger_than_us(self) -> int | None:
        """How long a standby worker leaves a ready job to other workers before claiming it.

        None for a regular worker, whose `tier` setting is 0.
        """
        return self.tier * self.tier_wait_us if self.tier else None


def worker_config(settings: Settings, tasks: Registry, breakers: Mapping[str, Breaker]) -> WorkerConfig:
    """Build the configuration of a worker's consumer and heartbeat from its settings."""
    return WorkerConfig(
        settings.slots,
        settings.turn_size,
        settings.lease_us,
        settings.heartbeat_us,
        settings.poll_us,
        dict(settings.queues),
        tuple(sorted({"default", *(task.spec.queue for task in tasks.values())})),
        tuple(sorted(tasks)),
        settings.offers,
        settings.tier,
        settings.tier_wait_us,
        settings.seat,
        rules_of(breakers),
        settings.claims == "durable",
    )


def lease_process_config(settings: Settings) -> LeaseProcessConfig:
    """Build the configuration of the helper process that renews the worker's lease."""
    return LeaseProcessConfig(settings.url, settings.lease_us, settings.heartbeat_us, settings.hold_lease_us)


def session_info(
    settings: Settings, session_id: bytes, tasks: tuple[str, ...], boot: str, lock_place: str
) -> SessionInfo:
    """Describe this worker process for the store, in order to open a session."""
    return SessionInfo(
        session_id,
        settings.worker,
        host_name(),
        os.getpid(),
        tuple(settings.queues),
        tasks,
        settings.offers,
        settings.slots,
        settings.tier,
        __version__,
        boot,
        lock_place,
        settings.seat,
        settings.seat_rank,
    )
