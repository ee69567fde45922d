"""Settings that are fine alone and dangerous together."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from relet.job.duration import format_us
from relet.runtime.clock import DAY, SECOND
from relet.settings.defaults import poll_within_lease
from relet.settings.setting import Given, is_local
from relet.settings.table import BY_NAME


def longest_heartbeat(lease_us: int) -> int:
    """So late may a lease be renewed: then there is still time to try again, several times."""
    return lease_us // 2 if lease_us >= 120 * SECOND else lease_us // 3


def check_together(values: Mapping[str, Any], given: Mapping[str, Given]) -> None:
    """Raises SettingsError for the first such pair."""
    lease: int = values["lease_us"]
    most = "half" if longest_heartbeat(lease) > lease // 3 else "a third"
    for name, dangerous, why, instead in (
        (
            "heartbeat",
            values["heartbeat_us"] > longest_heartbeat(lease),
            f"is above {most} of the lease ({format_us(lease)}): one late renewal would hand running jobs to other workers",
            lease // 3,
        ),
        (
            "poll",
            values["poll_us"] >= lease,
            f"is not shorter than the lease ({format_us(lease)}): what a dead worker held would wait for the next look",
            poll_within_lease(values),
        ),
        (
            "keep_finished",
            values["keep_finished_us"] < lease,
            f"is shorter than the lease ({format_us(lease)}): a worker that reports late would find its job forgotten",
            7 * DAY,
        ),
        (
            "mock",
            values["mock"] == "1" and not is_local(values["url"]),
            "would write what stand-ins return into a store on another host, which others take for real",
            "always",
        ),
    ):
        if dangerous:
            setting = BY_NAME[name]
            raise setting.refusal(given.get(name), values[setting.field], why, instead)
