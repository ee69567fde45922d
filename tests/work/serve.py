"""A worker process for tests, which prints its events to standard output as JSON.

Usage: `python -m tests.work.serve URL FOLDER LEASE SLOTS [HEARTBEAT]`.
"""

import json
import sys
from typing import Any

from relet.settings import Settings
from tests.work.untidy import app


def print_event(event: str, /, **fields: Any) -> None:
    sys.stdout.write(json.dumps({"event": event, **{name: str(value) for name, value in fields.items()}}) + "\n")
    sys.stdout.flush()


if __name__ == "__main__":
    url, folder, lease, slots, *heartbeat = sys.argv[1:]
    code = {"url": url, "lease": lease, "slots": slots, "poll": "50ms", "cancel_grace": "300ms", "grace": "1h"}
    code["webhook_allow"] = "127.0.0.0/8"
    if heartbeat:
        code["heartbeat"] = heartbeat[0]
    app.settings = Settings.load(code={**code, "lock_dir": f"{folder}/locks"}, env={}, cwd=folder)
    app.worker(emit=print_event).run()
