"""Read the name of a time zone, which dateutil keeps only as the path of its file."""

from __future__ import annotations


def dateutil_zone_name(zone: object) -> str | None:
    """Return the IANA name of a zone from `dateutil.tz.gettz`, or None for any other zone."""
    return str(getattr(zone, "_filename", "")).partition("zoneinfo/")[2] or None
