"""The names that the tests of 0.7.0 import from here. Other code imports them from the files that define them."""

from relet.maintain.cancels import HonourCancels
from relet.maintain.dependencies import ProcessFanOut, ResolveDependencies
from relet.maintain.max_backlog import EnforceMaxBacklog
from relet.maintain.muted_errors import ResolveMuted
from relet.maintain.order_keys import AdvanceOrderKeys
from relet.maintain.promote import Promote
from relet.maintain.protocol import BATCH, MaintenanceTask
from relet.maintain.prune import Prune, PruneAccessRecords
from relet.maintain.reclaim import Reclaim, ReclaimLocal, StoreContact
from relet.maintain.repair import RepairWaiting

__all__ = [
    "BATCH",
    "AdvanceOrderKeys",
    "EnforceMaxBacklog",
    "HonourCancels",
    "MaintenanceTask",
    "ProcessFanOut",
    "Promote",
    "Prune",
    "PruneAccessRecords",
    "Reclaim",
    "ReclaimLocal",
    "RepairWaiting",
    "ResolveDependencies",
    "ResolveMuted",
    "StoreContact",
]
