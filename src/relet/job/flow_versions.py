"""Keep a flow away from code that is older than the code that began it.

A flow's version is stored as one of its job's requirements, such as `relet_version=shop.order:2`. A worker offers the
versions from 2 up to its own. Older code, and earlier releases of Relet, therefore never claim the flow. A flow without
such a requirement has version 1.
"""

from __future__ import annotations

from collections.abc import Iterable

VERSION_PREFIX = "relet_version="

MAX_VERSION = 1_000
"""The highest value of the option `version`. A worker sends one offer for each version with every claim."""


def version_need(task: str, version: int) -> str:
    """Return the requirement that only workers with at least this version of the task meet."""
    return f"{VERSION_PREFIX}{task}:{version}"


def version_offers(task: str, version: int) -> list[str]:
    """Return the requirements that a worker with this version of the task meets."""
    return [version_need(task, each) for each in range(2, version + 1)]


def version_in(needs: Iterable[str]) -> int:
    """Return the flow version that these requirements ask for."""
    return max((int(need.rpartition(":")[2]) for need in needs if need.startswith(VERSION_PREFIX)), default=1)


def without_version(needs: Iterable[str]) -> list[str]:
    """Return a job's other requirements."""
    return [need for need in needs if not need.startswith(VERSION_PREFIX)]
