"""A shop whose workers kill or freeze themselves at the points that `test_kills.py` has armed."""

import os
import signal
from contextlib import suppress
from pathlib import Path

from relet import App
from relet.app.tasks import atomic
from relet.maintain import outbox
from relet.work.runs.run import Run
from tests.atomic.orms import ORMS

RUN_POINTS = ("before the receipt", "after the receipt", "in the task", "before the commit", "after the commit")
RELAY_POINTS = ("before the relay", "before the delete")


def fault(point):
    for name in ("SIGKILL", "SIGSTOP"):
        with suppress(FileNotFoundError):
            Path("armed", f"{name} {point}").rename(Path("fired", f"{name} {os.getpid()} {point}"))
            os.kill(os.getpid(), signal.Signals[name])


def with_faults(owner, name, before=None, after=None):
    original = getattr(owner, name)

    def call(*args):
        fault(before)
        result = original(*args)
        fault(after)
        return result

    setattr(owner, name, call)


def make_shop(app, orm, url, *, is_atomic=True, creates_tables=False):
    shop = ORMS[orm](app, url, creates_tables=creates_tables)
    options = {"atomic": is_atomic and shop.db, "max_crashes": 50}

    @shop.task(**options)
    def parcel(n: int) -> None:
        shop.write(f"parcel {n}")

    @shop.task(**options)
    def payment(n: int) -> None:
        shop.write(f"payment {n}")
        fault("in the task")
        shop.enqueue(parcel, n)

    shop.payment = payment
    return shop


if "SHOP_ORM" in os.environ:
    app = App()
    make_shop(app, os.environ["SHOP_ORM"], os.environ["SHOP_URL"], is_atomic=bool(os.environ["SHOP_IS_ATOMIC"]))
    with_faults(atomic, "take_receipt", "before the receipt", "after the receipt")
    with_faults(Run, "begin_commit", after="before the commit")
    with_faults(Run, "confirm_commit", "after the commit")
    with_faults(outbox.OutboxRelay, "_relay_rows", "before the relay")
    with_faults(outbox, "delete_rows", "before the delete")
