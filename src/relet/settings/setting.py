"""The definition of a single setting: how its value is parsed and validated, and how errors are worded."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Mapping
from typing import Any
from urllib.parse import parse_qs

import msgspec

from relet.errors import SettingsError, UsageError
from relet.runtime.clock import SECOND
from relet.settings.kinds import Kind, host_and_pid

_HOST = re.compile(r"(\[[^\]]*\]|[^,:]+)(?::\d*)?,?")


class Given(msgspec.Struct, frozen=True):
    """A setting's raw value as the user wrote it, and its source, such as "flag --lease", "RELET_LEASE" or
    "/srv/relet.toml".
    """

    value: object
    source: str


def _always_none(_value: Any) -> str | None:
    return None


class Setting(msgspec.Struct, frozen=True):
    """The definition of one setting.

    Its `check` function returns None for a valid value. For an invalid value, it returns a reason such as "is shorter
    than 1s". The error message puts the word "It" in front of that reason.
    """

    name: str
    kind: Kind
    default: Any
    """The default value, or a function that computes the default.

    The function receives the values of the settings that come earlier in the table of settings.
    """
    description: str
    check: Callable[[Any], str | None] = _always_none
    guess_intended: Callable[[Any], Any] = _always_none
    """A function that takes an invalid value and guesses what the user meant, so that the error message can suggest it.

    If the function returns None, the message suggests `suggested_value` instead.
    """
    example: Any = None
    """The value that error messages suggest, or None to suggest the default."""
    also_env: tuple[str, ...] = ()
    default_description: str = ""

    @property
    def field(self) -> str:
        """The name of the setting's field in `Settings`. Durations and sizes have their unit as a suffix."""
        return self.name + self.kind.suffix

    @property
    def suggested_value(self) -> Any:
        """The value that error messages suggest in place of an invalid one."""
        return self.default if self.example is None else self.example

    @property
    def flag(self) -> str:
        return "--" + self.name.replace("_", "-")

    @property
    def env(self) -> tuple[str, ...]:
        """The names of the setting's environment variables, from highest to lowest precedence."""
        return (f"RELET_{self.name.upper()}", *self.also_env)

    @property
    def default_text(self) -> str:
        return self.default_description or self.kind.show(self.default)

    def compute_default(self, values: Mapping[str, Any]) -> Any:
        return self.default(values) if callable(self.default) else self.default

    def read(self, given: Given) -> Any:
        """Parse and validate a raw value. Raises SettingsError if it is invalid."""
        try:
            value = self.kind.read(given.value, self.name)
        except UsageError as invalid_value_error:
            raise SettingsError(
                f"{invalid_value_error}\nIt was set by {given.source}.\n{self._advice(given, self.suggested_value)}"
            ) from None
        if reason := self.check(value):
            raise self.invalid_value_error(given, value, reason, self.guess_intended(value) or self.suggested_value)
        return value

    def invalid_value_error(self, given: Given | None, value: Any, reason: str, suggestion: Any) -> SettingsError:
        """Build the error for an invalid value.

        It gives the value, its source, the reason, and what to write instead.
        """
        source = f"set by {given.source}" if given else "the default"
        return SettingsError(
            f"{self.name}: {self.kind.show(value)} ({source}) is refused.\nIt {reason}.\n{self._advice(given, suggestion)}"
        )

    def _advice(self, given: Given | None, suggestion: Any) -> str:
        leave_out = f", or leave it out for the default ({self.default_text})" if given else ""
        return f"Write {self._format_assignment(given, self.kind.show(suggestion))}{leave_out}."

    def _format_assignment(self, given: Given | None, text: str) -> str:
        """Show how to set this setting to `text`, in the same way as the user set it before.

        The result is a command-line flag, a Python argument, a TOML key or an environment variable, depending on
        `given`.
        """
        source = given.source if given else ""
        if source.startswith("flag"):
            return f"{self.flag} {text}"
        if source.startswith("argument"):
            return f"{self.name}={text!r}"
        if source.endswith(".toml"):
            return f"{self.name} = {self.kind.toml(text)}"
        return f"{source if source in self.env else self.env[0]}={text}"


# ── checks, which return the reason why a value is invalid ────────────────────────────────────────────────────────────
def at_least(minimum: int, reason: str) -> Callable[[int], str | None]:
    """Return a check that rejects values below `minimum` with the given reason."""
    return lambda value: reason if value < minimum else None


def zero_or_at_least(minimum: int, reason: str) -> Callable[[int], str | None]:
    """Return a check that accepts 0 and values of at least `minimum`, and rejects others with the given reason."""
    return lambda value: reason if 0 < value < minimum or value < 0 else None


def between(minimum: int, maximum: int, reason: str) -> Callable[[int], str | None]:
    """Return a check that rejects values outside of the inclusive range with the given reason."""
    return lambda value: None if minimum <= value <= maximum else reason


def check_url_scheme(url: str) -> str | None:
    """Return the reason to reject the URL if its scheme is not a supported store engine, otherwise None."""
    scheme, separator, _ = url.partition("://")
    if separator and scheme in ("sqlite", "sqlite+stdlib", "postgresql", "postgres", "cluster", "rqlite"):
        return None
    return "is not the URL of a store that Relet knows (sqlite, sqlite+stdlib, postgresql or cluster)"


MIN_WORKER_CONNECTIONS = 4
"""One each for claims, the heartbeat, short calls and transactions. With `listen_url`, a worker needs one more."""


def check_max_connections(count: int | None) -> str | None:
    """Return the reason to reject a limit with which no process can work, otherwise None."""
    return zero_or_at_least(2, "must be 0 or at least 2: one for transactions, and one for other calls")(count or 0)


def with_password_function(url: str, function: str) -> str:
    """Add the setting `password_function` to a PostgreSQL URL, so that it reaches all code that connects."""
    if not (function and url.startswith(("postgresql://", "postgres://"))):
        return url
    base, _, query = url.partition("?")
    others = [option for option in query.split("&") if option and not option.startswith("password_function=")]
    return f"{base}?{'&'.join([*others, f'password_function={function}'])}"


def check_listen_url(url: str) -> str | None:
    """Return the reason to reject the URL if it is set but does not name PostgreSQL, otherwise None."""
    return None if not url or url.startswith(("postgresql://", "postgres://")) else "is not a postgresql:// URL"


def suggest_url(url: str) -> str | None:
    """Suggest the URL without its driver's name if it names an unknown driver of SQLite. Otherwise return None."""
    scheme, _, rest = url.partition("://")
    return f"sqlite://{rest}" if scheme.startswith("sqlite+") else None


def is_local(url: str) -> bool:
    """Return whether the store is on this host, and therefore unlikely to be shared with other users."""
    if url.startswith("cluster:"):
        return False
    authority, _, rest = url.partition("://")[2].partition("/")
    named = parse_qs(rest.partition("?")[2]).get("host", [])
    hosts = [host.strip("[]") for host in _HOST.findall(authority.rpartition("@")[2])]
    return all(host in ("localhost", "127.0.0.1", "::1") or host.startswith("/") for host in (*hosts, *named) if host)


# ── defaults that follow from other settings, or from the process ──────────────────────────────────────────────────────


def third_of_lease(values: Mapping[str, Any]) -> int:
    """Return the default heartbeat interval, which is a third of the lease duration.

    The lease then does not expire if a single heartbeat fails.
    """
    return values["lease_us"] // 3


def poll_within_lease(values: Mapping[str, Any]) -> int:
    """Return the default poll interval: 2 seconds, or a quarter of the lease if that is shorter."""
    return min(2 * SECOND, values["lease_us"] // 4)


def default_worker_name(_values: Mapping[str, Any]) -> str:
    """Return the default worker name, which consists of the host name and the process id."""
    return host_and_pid(os.getpid())
