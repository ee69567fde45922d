"""A claim from hundreds of lanes on SQLite: three statements for all of them, instead of up to four for each."""

from __future__ import annotations

from itertools import groupby
from operator import itemgetter

import msgspec

from relet.job.job import Claim
from relet.store.port.records import Want
from relet.store.sqlite.turn import claims_of, takeable
from relet.store.sqlite.tx import SqliteTx

NARROW = 64
"""Up to so many lanes are claimed from one by one, which is faster where a lane has many jobs."""


def claim_wide(tx: SqliteTx, session_id: bytes, want: Want, now: int) -> list[Claim]:
    """ready -> running, in the order of the lanes, none of which is of a limited queue."""
    lanes = list({lane[:2]: lane for lane in want.lanes}.values())
    taken = tx.all("claim_wide", lanes=msgspec.json.encode(lanes).decode(), limit=want.limit, **takeable(want, now))
    rows = [row for row in taken if row[12] is not None]  # a pointer whose job was deleted by hand is let to nobody
    tx.each_row("wide_running", [row[1:2] for row in rows], session_id, now, now)
    tx.each_row("wide_taken", [row[1:2] for row in taken])
    claims: list[Claim] = []
    for place, some in groupby(rows, itemgetter(0)):
        claims += claims_of(lanes[int(place)], [row[1:] for row in some], now)
    return claims
