"""Sample facts about what holds back PostgreSQL's vacuum."""

from relet.store.port.problems import VacuumBlocker


def vacuum_blocker() -> VacuumBlocker:
    """Return a young session of another role."""
    return VacuumBlocker("session", "", 7, "analyst", "", None, 200, 0, 0)
