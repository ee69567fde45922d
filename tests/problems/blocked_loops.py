"""Situations in which an async task blocks a worker's event loop. The task `work` stands for the async tasks."""

from functools import partial

from relet.job.job import Claim
from tests.problems.incidents import LINE, Repair, report_block
from tests.problems.situations import ORDERED, BusyShop, Situation
from tests.support.units import MINUTE


def block(shop: BusyShop, blocker: Claim) -> Repair:
    """Let the worker report a block from now on. Return the function that ends it."""
    renew = partial(report_block, shop, shop.store.now(), blocker.job_id)
    shop.meanwhile.append(renew)

    def end() -> None:
        shop.meanwhile.remove(renew)
        shop.store.withdraw_blocked_loop(renew())

    return end


def call_hangs(shop: BusyShop, *, waiting: int = 0, minutes: int = 7, **innocent_fields: object) -> Repair:
    """An innocent job has begun a minute before the blocker, so it is the oldest that runs."""
    shop.add(**innocent_fields)
    innocent = shop.begin()
    shop.advance(MINUTE)
    shop.add()
    blocker = shop.begin()
    end_block = block(shop, blocker)
    for _ in range(waiting):
        shop.add(**innocent_fields)
    shop.play(minutes, partial(shop.store.resolve_dependencies, 100))

    def repair() -> None:
        end_block()
        shop.finish(blocker)
        shop.finish(innocent)
        shop.work()

    return repair


def every_job_blocks(shop: BusyShop) -> None:
    shop.enqueue(8)
    for _ in range(6):
        blocker = shop.begin()
        end_block = block(shop, blocker)
        shop.play(2)
        end_block()
        shop.finish(blocker)


def block_is_within_its_timeout(shop: BusyShop) -> None:
    shop.add("export")
    block(shop, shop.begin("export"))
    shop.add()
    shop.play(12)


HARMLESS = {
    "every async job blocks for two minutes": Situation(every_job_blocks),
    "a block is within its job's timeout": Situation(block_is_within_its_timeout),
}
HARMFUL = {
    "a call blocks the loop": Situation(call_hangs, "warning", LINE),
    "jobs wait for a blocked loop": Situation(partial(call_hangs, waiting=3), "critical", LINE),
    "an order key waits for a blocked loop": Situation(
        partial(call_hangs, waiting=1, options=ORDERED), "warning", LINE
    ),
}
