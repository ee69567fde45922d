"""The parts of an app that operators use. Each is loaded at its first use: most programs need none."""

from __future__ import annotations

from typing import TYPE_CHECKING, cast

if TYPE_CHECKING:
    from relet.app.base import Steered
    from relet.app.operating import BulkActions, Customers, Views


class Operated:
    """A part of `App`."""

    @property
    def bulk(self) -> BulkActions:
        """Bulk actions: one change to all jobs that match, with progress and an undo."""
        from relet.app.operating import BulkActions

        return BulkActions(cast("Steered", self))

    @property
    def customers(self) -> Customers:
        """Jobs by customer: count, pause and throttle them."""
        from relet.app.operating import Customers

        return Customers(cast("Steered", self))

    @property
    def views(self) -> Views:
        """The saved views of the dashboard."""
        from relet.app.operating import Views

        return Views(cast("Steered", self))
