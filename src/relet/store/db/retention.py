"""Limit the search for expired rows to the ids that can be old, so that its cost does not grow with the recent rows."""

from relet.runtime.clock import MS, id_at
from relet.store.db.db_connection import Params, Tx, now_in
from relet.store.port.page import FIRST_ID


def retention_params(tx: Tx, older_us: int, after: bytes = FIRST_ID) -> Params:
    """Return the parameters of a statement that searches for rows older than `older_us`.

    The ids from `:before` to `:past` were made within the retention period, so the statement need not read their rows.
    It must read the later ids, which were chosen by the application or made by a wrong clock. The search leaves
    out the ids up to `after`.
    """
    now = now_in(tx)
    return {
        "older_us": older_us,
        "before": id_at(now - older_us + MS),
        "least": after,
        "past": max(after, id_at(now + MS)),
    }
