"""A stable import path for the routine classes, which are defined in `relet.app.admin.routines`."""

from relet.app.admin.routines import Backfill, FiringInfo, Routines, RoutineStatus
from relet.app.admin.routines import RoutineHandle as Routine

__all__ = ["Backfill", "FiringInfo", "Routine", "RoutineStatus", "Routines"]
