"""One release of an application, whose worker a test starts, steps and stops."""

from dataclasses import asdict, is_dataclass, make_dataclass
from typing import Any

import pydantic

from relet import App
from relet.clock import Ids, ManualClock
from relet.settings import Settings
from relet.testing.manual_worker import ManualWorker
from tests.store.beds import Bed, SqliteBed
from tests.support.units import DAY, SECOND


def model(*optional: str, **config: Any) -> Any:
    fields = dict.fromkeys(optional, (int, 0))
    return pydantic.create_model("Customer", __config__=config, id=(int, ...), **fields)


def record(*optional: str) -> Any:
    return make_dataclass("Customer", [("id", int), *((name, int, 0) for name in optional)])


class Release:
    def __init__(self, bed: Bed) -> None:
        self.bed = bed
        self.store = bed.open()
        self.clock = bed.clock if isinstance(bed, SqliteBed) else ManualClock(self.store.now())
        self.app = App(settings=Settings.load({"url": bed.url}, env={}), clock=self.clock)
        self.worker: ManualWorker | None = None
        self.mails: list[Any] = []

    def task(self, function: Any, name: str = "send", **options: Any) -> Any:
        return self.app.task(name=name, **{"retry": 1} | options)(function)

    def sender(self, cls: Any, **options: Any) -> Any:
        """Declare a task that takes an instance of the class, and returns the fields that it has received."""

        def send(customer: cls) -> dict:
            self.mails.append(customer)
            return asdict(customer) if is_dataclass(customer) else customer.model_dump()

        return self.task(send, **options)

    def start(self) -> None:
        self.bed.advance(SECOND)
        self.worker = ManualWorker(self.bed.open, Ids(self.clock).session(), self.app.tasks, self.clock, 100 * DAY, ())

    def stop(self) -> None:
        self.store.end_session(self.worker.session_id, "exit")

    def work(self, after_us: int = 0) -> None:
        """Let some time pass, and then run every due job."""
        self.bed.advance(after_us)
        if not isinstance(self.bed, SqliteBed):
            self.clock.advance(self.store.now() - self.clock.now())
        self.store.promote(100)
        while claim := self.worker.claim(list(self.app.tasks)):
            self.worker.settle(*self.worker.run(claim))

    def close(self) -> None:
        if self.worker is not None:
            self.worker.close()
        self.app.close()
