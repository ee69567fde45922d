"""The test app for supervised workers, with two of their short waits made too long to run out during a test."""

from relet.maintain import reclaim
from relet.work.supervised import client
from tests.support.units import HOUR
from tests.work.tasks import app

__all__ = ["app"]

reclaim.EXIT_CAUSE_WAIT_US = HOUR
client.FORCE_EXIT_DELAY_US = HOUR
