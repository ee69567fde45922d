"""As users import it. Its home is `relet.app.routines`."""

from relet.app.routines import Backfill, FiringInfo, Routines, RoutineStatus
from relet.app.routines import RoutineHandle as Routine

__all__ = ["Backfill", "FiringInfo", "Routine", "RoutineStatus", "Routines"]
