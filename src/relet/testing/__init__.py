"""Helpers for testing code that enqueues jobs. They use the real engine, an in-memory SQLite store and a manual clock.

    def test_an_order_is_charged():
        with relet_test(app) as t:
            place_order(7)
            t.assert_enqueued(charge, order_id=7)
            t.run_until_idle()
            assert t.result(charge, order_id=7).ok

With pytest, `relet_test` is also a fixture: `t = relet_test(app)`. Jobs run one at a time in the calling thread. Their
arguments are decoded, and their results are checked and stored, by the same code as in a real worker.
"""

from relet.testing.harness import Harness, Result, inline, relet_test

__all__ = ["Harness", "Result", "inline", "relet_test"]
