"""Runs `shop.py` in real workers, and sends its tasks from the test's process."""

import json
import shutil
from contextlib import contextmanager
from pathlib import Path
from types import ModuleType

from relet import App
from tests.contrib.programs import Folder
from tests.support.waiting import WAIT_SECONDS, until

SOURCE = Path(__file__).with_name("shop.py")


class Deployment:
    def __init__(self, path: Path, url: str) -> None:
        self.path = path
        self.url = url
        self.relet = App(url)
        shutil.copy(SOURCE, path)
        self.tasks = ModuleType("shop")
        self.tasks.URL = self.relet
        exec(compile(SOURCE.read_text(), SOURCE, "exec"), vars(self.tasks))
        self.celery = self.tasks.app

    def folder(self, **settings) -> Folder:
        return Folder(self.path, RELET_URL=self.url, RELET_POLL="100ms", SHOP_SETTINGS=json.dumps(settings))

    def worker(self, *flags: str, **settings):
        return self.folder(**settings).running("-m", "relet", "worker", "-A", "shop", *flags)

    def command(self, *words: str, status: int = 0, **settings) -> str:
        return self.folder(**settings).python("-m", "relet", *words, status=status)

    def extend(self, code: str) -> None:
        (self.path / "shop.py").write_text(SOURCE.read_text() + code)

    def events(self) -> list[str]:
        file = self.path / "events"
        return file.read_text().splitlines() if file.exists() else []

    def await_event(self, event: str) -> None:
        until(lambda: event in self.events())

    def jobs(self, result):
        return [self.relet.job(row.id.hex()) for row in self.celery.relet_adapter.bridge.jobs_of(result.id)]

    def job(self, result, state: str | None = None):
        """Return the only job of a result, once it is in this state."""
        (job,) = until(lambda: self.jobs(result))
        until(lambda: state in (None, job.state))
        return job


@contextmanager
def deployed(path: Path, url: str):
    deployment = Deployment(path, url)
    with deployment.relet:
        yield deployment


def value(result):
    return result.get(timeout=WAIT_SECONDS)
