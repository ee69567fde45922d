"""Burst mode checks every worker of its process for work, because an internal worker sends the webhooks."""

from collections.abc import Sequence

from relet import App
from relet.runtime.clock import SystemClock
from relet.work.burst import Burst, BurstMonitor, BurstParts
from relet.work.worker import Worker
from tests.support.units import SECOND


class WorkerPair:
    """Two real workers that end together, as a worker and its webhook sender do."""

    def __init__(self, main: Worker, inner: Worker) -> None:
        self._main = main
        self._inner = inner

    @property
    def is_draining(self) -> bool:
        return self._main.is_draining

    def burst_parts(self) -> Sequence[BurstParts]:
        return [*self._main.burst_parts(), *self._inner.burst_parts()]

    def drain(self) -> None:
        self._main.drain()
        self._inner.drain()

    def wait(self, timeout: float) -> bool:
        return self._main.wait(timeout)


def test_burst_does_not_end_while_only_the_inner_worker_has_work(shared_url: str) -> None:
    sent: list[int] = []
    with App(shared_url) as app, App(shared_url) as inner_app:
        app.task(name="idle")(lambda: None)

        @inner_app.task(name="send")
        def send(n: int) -> None:
            sent.append(n)

        # The inner worker polls so rarely that it finds the inserted job only if burst mode tells it to look.
        with app.worker() as main, inner_app.worker(worker="inner", poll="1m") as inner:
            inner.burst_parts()[0].maintenance.sweep().result(45)
            inbox = "relet.inbox" if app.url.startswith("postgres") else "relet_inbox"
            with app.transaction() as db:
                db.execute(f"""insert into {inbox} (task, args) values ('send', '{{"n": 7}}')""")
            burst = Burst(45 * SECOND)
            BurstMonitor(burst, WorkerPair(main, inner), (), app.open_store, SystemClock()).run()
    assert (burst.is_complete, sent) == (True, [7])
