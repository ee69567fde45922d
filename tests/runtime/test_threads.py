"""Test what differs between builds of Python when threads start or race. `make test-release` runs this without the GIL."""

from contextvars import ContextVar, copy_context
from threading import Barrier

from relet.runtime.forksafe import cached_property
from relet.runtime.threads import Thread, ThreadPoolExecutor
from tests.support.waiting import WAIT_SECONDS

TRANSACTION = ContextVar("transaction", default="none")


def test_thread_does_not_inherit_context() -> None:
    seen: list[str] = []
    thread = Thread(target=lambda: seen.append(TRANSACTION.get()))
    caller = copy_context()
    caller.run(TRANSACTION.set, "open")
    caller.run(thread.start)
    thread.join()
    assert seen == ["none"]


def test_pool_does_not_keep_context_of_its_first_caller() -> None:
    caller = copy_context()
    caller.run(TRANSACTION.set, "open")
    with ThreadPoolExecutor(1) as pool:
        caller.run(pool.submit, int)
        assert pool.submit(TRANSACTION.get).result() == "none"


def test_threads_that_compute_cached_property_at_once_get_one_value() -> None:
    both_computing = Barrier(2, timeout=WAIT_SECONDS)

    class Lazy:
        @cached_property
        def value(self) -> object:
            both_computing.wait()
            return object()

    with ThreadPoolExecutor(2) as pool:
        first, second = pool.map(lambda lazy: lazy.value, [Lazy()] * 2)
    assert first is second
