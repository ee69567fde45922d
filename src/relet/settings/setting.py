"""One setting: how it is read, checked and refused."""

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
    """A value as somebody wrote it, and where: "flag --lease", "RELET_LEASE", "/srv/relet.toml"."""

    value: object
    source: str


def _anything(_value: Any) -> str | None:
    return None


class Setting(msgspec.Struct, frozen=True):
    """One setting. `check` says why a value must not be used ("is …")."""

    name: str
    kind: Kind
    default: Any
    """A value, or a function of the values of the settings above it."""
    sentence: str
    check: Callable[[Any], str | None] = _anything
    meant: Callable[[Any], Any] = _anything
    """What a refused value was probably meant to be; None: nobody knows, and `instead` is proposed."""
    example: Any = None
    """What a refusal proposes, if that is not the default."""
    also_env: tuple[str, ...] = ()
    default_words: str = ""

    @property
    def field(self) -> str:
        """Its field in `Settings`: durations and sizes carry their unit in the name."""
        return self.name + self.kind.suffix

    @property
    def instead(self) -> Any:
        """What its refusal proposes."""
        return self.default if self.example is None else self.example

    @property
    def flag(self) -> str:
        return "--" + self.name.replace("_", "-")

    @property
    def env(self) -> tuple[str, ...]:
        """Its environment variables, the strongest first."""
        return (f"RELET_{self.name.upper()}", *self.also_env)

    @property
    def default_text(self) -> str:
        return self.default_words or self.kind.show(self.default)

    def default_of(self, values: Mapping[str, Any]) -> Any:
        return self.default(values) if callable(self.default) else self.default

    def read(self, given: Given) -> Any:
        """The value that was written there. Raises SettingsError."""
        try:
            value = self.kind.read(given.value, self.name)
        except UsageError as error:
            raise SettingsError(
                f"{error}\nIt was set by {given.source}.\n{self._advice(given, self.instead)}"
            ) from None
        if why := self.check(value):
            raise self.refusal(given, value, why, self.meant(value) or self.instead)
        return value

    def refusal(self, given: Given | None, value: Any, why: str, instead: Any) -> SettingsError:
        """The error for a value that must not be used: what it is and whose, why not, and what to write."""
        source = f"set by {given.source}" if given else "the default"
        return SettingsError(
            f"{self.name}: {self.kind.show(value)} ({source}) is refused.\nIt {why}.\n{self._advice(given, instead)}"
        )

    def _advice(self, given: Given | None, instead: Any) -> str:
        leave_out = f", or leave it out for the default ({self.default_text})" if given else ""
        return f"Write {self._written(given, self.kind.show(instead))}{leave_out}."

    def _written(self, given: Given | None, text: str) -> str:
        """The setting as one writes it at the place where it was given."""
        source = given.source if given else ""
        if source.startswith("flag"):
            return f"{self.flag} {text}"
        if source.endswith(".toml"):
            return f"{self.name} = {self.kind.toml(text)}"
        return f"{source if source in self.env else self.env[0]}={text}"


# ── checks: why a value must not be used ──────────────────────────────────────────────────────────────────────────────
def at_least(least: int, why: str) -> Callable[[int], str | None]:
    """Not less."""
    return lambda value: why if value < least else None


def none_or_at_least(least: int, why: str) -> Callable[[int], str | None]:
    """Nothing, or not less."""
    return lambda value: why if 0 < value < least or value < 0 else None


def between(least: int, most: int, why: str) -> Callable[[int], str | None]:
    """Neither less nor more."""
    return lambda value: None if least <= value <= most else why


def engine_known(url: str) -> str | None:
    """Of an engine that there is."""
    scheme, found, _ = url.partition("://")
    if found and scheme in ("sqlite", "sqlite+stdlib", "postgresql", "postgres", "cluster", "rqlite"):
        return None
    return "is not the URL of a store that Relet knows (sqlite, sqlite+stdlib, postgresql or cluster)"


def engine_meant(url: str) -> str | None:
    """Where others name a driver, too: postgresql+psycopg://, as SQLAlchemy has it, or SQLite by its asynchronous one."""
    scheme, _, rest = url.partition("://")
    engine = scheme.partition("+")[0]
    return f"{engine}://{rest}" if engine in ("postgresql", "postgres", "sqlite") else None


def is_local(url: str) -> bool:
    """Whether a store is on this host, and so nobody's else by mistake."""
    if url.startswith("cluster:"):
        return False
    authority, _, rest = url.partition("://")[2].partition("/")
    named = parse_qs(rest.partition("?")[2]).get("host", [])
    hosts = [host.strip("[]") for host in _HOST.findall(authority.rpartition("@")[2])]
    return all(host in ("localhost", "127.0.0.1", "::1") or host.startswith("/") for host in (*hosts, *named) if host)


# ── defaults that follow from other settings, or from the process ──────────────────────────────────────────────────────


def third_of_lease(values: Mapping[str, Any]) -> int:
    """So that one renewal may fail."""
    return values["lease_us"] // 3


def poll_within_lease(values: Mapping[str, Any]) -> int:
    """How often to look for work at most, so that a lease does not lapse meanwhile."""
    return min(2 * SECOND, values["lease_us"] // 4)


def own_name(_values: Mapping[str, Any]) -> str:
    """The name of this process."""
    return host_and_pid(os.getpid())
