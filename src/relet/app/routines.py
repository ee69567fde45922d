"""A stable import path for the routine classes, which are defined in `relet.app.admin.routines`."""

from relet.app.admin.routines import *  # noqa: F403  every name of that module was released under this path
