"""Settings: one frozen value, read from flags, the environment and files, and checked before anything starts.

Sources, the strongest first: a flag, an argument in code, an environment variable, `[tool.relet]` in pyproject.toml,
relet.toml, the default. Each setting is taken from the strongest source that has it. A value that is wrong or dangerous
is refused with its source, the reason, and what to write instead.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgspec

from relet.job.duration import format_us
from relet.job.health import Rules
from relet.job.limits import QueueRule
from relet.job.prices import Price
from relet.job.redact import redact_url
from relet.runtime.clock import DAY, SECOND
from relet.settings.setting import Given, is_local, poll_within_lease
from relet.settings.sources import from_code, from_environment, from_files, from_flags
from relet.settings.table import BY_NAME, TABLE

__all__ = ["Row", "Settings", "table"]


class Settings(msgspec.Struct, frozen=True):
    """Everything that can be set. `table()` has a sentence for each."""

    url: str
    app: str
    worker: str
    queues: Mapping[str, int]
    """Share by queue; "*" stands for all others. Empty: all queues, evenly."""
    queue_limits: Mapping[str, QueueRule]
    """What queues are held to, unless a person has said something else."""
    slots: int
    turn_size: int
    claims: str
    lease_us: int
    heartbeat_us: int
    hold_lease_us: int
    """0: nobody else renews the lease."""
    poll_us: int
    grace_us: int
    routine_grace_us: int
    orphan_grace_us: int
    max_concurrent_routines: int
    cancel_grace_us: int
    offers: tuple[str, ...]
    """Sorted `key=value` tokens."""
    tier: int
    tier_wait_us: int
    seat: str
    """Empty: it takes turns with nobody."""
    seat_rank: int
    seat_failback: str
    max_payload_bytes: int
    max_backlog: int
    keep_finished_us: int
    keep_dead_us: int
    keep_audit_us: int
    health_window_us: int
    health_errors: int
    health_recovered_errors: int
    health_failure_percent: int
    health_minimum: int
    prices: Mapping[str, Price]
    """What models cost, unless code says something else."""
    lock_dir: str
    """Empty: the worker chooses one."""
    webhook_slots: int
    webhook_timeout_us: int
    webhook_allow: tuple[str, ...]
    webhook_patience_us: int
    webhook_secret: str
    keys: str
    hash_key: str
    decrypt_role: str
    mock: str
    """ "0", "1" or "always"."""
    release: str
    trace_url: str
    log_format: str
    log_level: str
    given: Mapping[str, Given] = msgspec.field(default_factory=dict[str, Given])
    """What was set and where, by name. What is missing here has its default."""

    @classmethod
    def load(
        cls,
        flags: Mapping[str, object] | None = None,
        *,
        code: Mapping[str, object] | None = None,
        env: Mapping[str, str] | None = None,
        cwd: Path | str | None = None,
    ) -> Settings:
        """Read all sources. Raises `SettingsError`.

        `flags` and `code` map names to values as people write them (`{"lease": "90s"}`); None means not given.
        `env` is the environment of the process unless given; files are looked for in `cwd` and above it.
        """
        return cls._of(
            from_files(Path(cwd).absolute() if cwd is not None else Path.cwd())
            | from_environment(os.environ if env is None else env)
            | from_code(code or {})
            | from_flags(flags or {})
        )

    def override(self, flags: Mapping[str, object]) -> Settings:
        """The same with these flags on top. What follows from them, such as the heartbeat, is worked out anew."""
        return self._of({**self.given, **from_flags(flags)})

    @classmethod
    def _of(cls, given: Mapping[str, Given]) -> Settings:
        values: dict[str, Any] = {}
        for setting in TABLE:
            said = given.get(setting.name)
            values[setting.field] = setting.read(said) if said else setting.default_of(values)
        check_together(values, given)
        return cls(**values, given=given)

    def source(self, name: str) -> str:
        """Where a value came from: "flag --lease", "RELET_LEASE", "/srv/app/relet.toml" or "default"."""
        said = self.given.get(name)
        return said.source if said else "default"

    @property
    def health_rules(self) -> Rules:
        """When queues and workers are healthy."""
        return Rules(
            self.health_window_us,
            self.health_errors,
            self.health_recovered_errors,
            self.health_failure_percent,
            self.health_minimum,
        )

    @property
    def shown_url(self) -> str:
        """The URL without its secrets."""
        return redact_url(self.url)

    @property
    def whole_url(self) -> str:
        """The same with the whole path of a file: two folders have two files."""
        scheme, slashes, path = self.url.partition(":///")
        if scheme.startswith(("sqlite", "cluster")) and path and not path.startswith(":memory:"):
            with suppress(OSError):  # the working directory was removed
                return redact_url(f"{scheme}{slashes}{Path(path).absolute()}")
        return self.shown_url

    def __repr__(self) -> str:
        return f"<Settings {self.shown_url} worker={self.worker!r} slots={self.slots}>"


class Row(msgspec.Struct, frozen=True):
    """One line of the reference of settings."""

    name: str
    flag: str
    env: tuple[str, ...]
    unit: str
    default: str
    sentence: str


def table() -> list[Row]:
    """The reference of all settings, in reading order."""
    return [Row(s.name, s.flag, s.env, s.kind.unit, s.default_text, s.sentence) for s in TABLE]


def longest_heartbeat(lease_us: int) -> int:
    """So late may a lease be renewed: then there is still time to try again, several times."""
    return lease_us // 2 if lease_us >= 120 * SECOND else lease_us // 3


def check_together(values: Mapping[str, Any], given: Mapping[str, Given]) -> None:
    """Raise SettingsError for the first pair of settings that are fine alone and dangerous together."""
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
