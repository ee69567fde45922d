"""Test the short-lived response cache."""

from collections.abc import Callable
from concurrent.futures import Future

from relet.clock import ManualClock
from relet.web.request_pool import MAX_ENTRIES, MAX_TTL_US, MIN_TTL_US, TTL_FACTOR, ResponseCache
from tests.support.units import MS, SECOND


def answered(value: object) -> Callable[[], Future[object]]:
    """Return a function that produces an already completed future with this value."""

    def make() -> Future[object]:
        future: Future[object] = Future()
        future.set_result(value)
        return future

    return make


def test_response_is_cached_until_ttl_expires_or_cache_is_cleared():
    clock = ManualClock(0)
    cache = ResponseCache(clock)
    assert [cache.get("a", answered(n)).result() for n in range(3)] == [0, 0, 0]
    assert cache.get("b", answered("other")).result() == "other"
    clock.advance(MIN_TTL_US)
    assert cache.get("a", answered(4)).result() == 4
    cache.clear()
    assert cache.get("a", answered(5)).result() == 5


def test_concurrent_callers_share_a_response_that_is_still_being_computed():
    clock, making = ManualClock(0), Future[str]()
    cache = ResponseCache(clock)
    assert cache.get("a", lambda: making) is making
    clock.advance(10 * SECOND)
    assert cache.get("a", answered("another")) is making
    cache.clear()
    assert cache.get("a", answered("after the change")).result() == "after the change"
    making.set_result("before the change")
    assert cache.get("a", answered("another")).result() == "after the change"


def test_response_that_was_slow_to_compute_is_cached_longer_up_to_the_maximum_ttl():
    for took_us, lasts_us in ((MS, MIN_TTL_US), (100 * MS, TTL_FACTOR * 100 * MS), (SECOND, MAX_TTL_US)):
        clock, making = ManualClock(0), Future[str]()
        cache = ResponseCache(clock)
        cache.get("a", lambda making=making: making)
        clock.advance(took_us)
        making.set_result("first")
        clock.advance(lasts_us - took_us - 1)
        assert cache.get("a", answered("second")).result() == "first"
        clock.advance(1)
        assert cache.get("a", answered("second")).result() == "second"


def test_failed_response_is_not_cached():
    cache, failed = ResponseCache(ManualClock(0)), Future[object]()
    cache.get("a", lambda: failed)
    failed.set_exception(ZeroDivisionError())
    assert cache.get("a", answered(7)).result() == 7


def test_cache_evicts_expired_entries_and_drops_the_oldest_entry_when_it_is_full():
    clock = ManualClock(0)
    cache = ResponseCache(clock)
    for number in range(MAX_ENTRIES + 1):
        cache.get(number, answered("first"))
    assert cache.get(0, answered("second")).result() == "second"
    assert cache.get(MAX_ENTRIES, answered("second")).result() == "first"
    clock.advance(MAX_TTL_US)
    cache.get("a", answered("third"))
    assert len(cache) == 1
