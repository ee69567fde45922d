"""Defaults that follow from other settings, or from the process."""

import os
from collections.abc import Mapping
from typing import Any

from relet.runtime.clock import SECOND
from relet.settings import kinds


def third_of_lease(values: Mapping[str, Any]) -> int:
    """So that one renewal may fail."""
    return values["lease_us"] // 3


def poll_within_lease(values: Mapping[str, Any]) -> int:
    """How often to look for work at most, so that a lease does not lapse meanwhile."""
    return min(2 * SECOND, values["lease_us"] // 4)


def host_and_pid(_values: Mapping[str, Any]) -> str:
    """The name of this process."""
    return kinds.host_and_pid(os.getpid())
