"""A worker process for tests: `python -m tests.crash.serve '{"url": …, "point": "turn:after:claim"}'`.

The argument holds worker settings and an optional crash point. Events are printed as JSON on standard output.
"""

import json
import sys
import time
from pathlib import Path
from typing import Any

from relet.settings import Settings
from relet.work.worker import Worker
from tests.crash.points import CrashingStore, CrashPoint
from tests.crash.tasks import app


class CrashingApp:
    """A wrapper for the app whose stores signal the process at a crash point."""

    def __init__(self, point: CrashPoint) -> None:
        self._point = point

    def __getattr__(self, name: str) -> Any:
        return getattr(app, name)

    def _pin_store(self, worker: object) -> Any:
        return app._pin_store(worker)

    def open_store(self) -> Any:
        return CrashingStore(app.open_store(), self._point)


def print_event(event: str, /, **fields: Any) -> None:
    texts = {name: str(value) for name, value in fields.items()}
    sys.stdout.write(json.dumps({"event": event, "clock": int(time.time()), **texts}) + "\n")
    sys.stdout.flush()


def main(given: dict[str, str]) -> None:
    point = given.pop("point", "")
    app.settings = Settings.load(code=given, env={}, cwd=Path(given["lock_dir"]).parent)
    worker_app = CrashingApp(CrashPoint.parse(point)) if point else app
    Worker(worker_app, app.settings, emit=print_event).run()


if __name__ == "__main__":
    main(json.loads(sys.argv[1]))
