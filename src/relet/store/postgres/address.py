"""Parse a PostgreSQL store URL into libpq's options, Relet's options and a form that is safe to display.

    postgresql://user:secret@one:5432,two:5432/database?schema=relet&pooler=1&sslmode=verify-full

Relet reads three options. `schema` names the schema of its tables (default `relet`). `pooler` is 1 behind a
transaction-mode pooler and 0 without one, and is detected on connect if it is absent. Prisma's `pgbouncer=true` means
the same as `pooler=1`. `password_function` carries the setting of that name. Everything else goes to libpq, which also
reads its usual environment variables.
"""

from __future__ import annotations

import re
import sys
from pkgutil import resolve_name
from urllib.parse import SplitResult, parse_qsl, quote, urlencode, urlsplit, urlunsplit

import msgspec
from psycopg import OperationalError, ProgrammingError
from psycopg.conninfo import conninfo_to_dict, make_conninfo
from psycopg.pq import Conninfo

from relet.errors import SettingsError
from relet.formats.textsafe import describe
from relet.runtime.clock import jitter

_SCHEMA = re.compile(r"[a-z_][a-z0-9_]{0,50}")
_RELET_OPTIONS = ("schema", "pooler", "pgbouncer", "password_function")
_SECRET_OPTIONS = ("password", "sslpassword", "passfile", "sslkey", "oauth_client_secret")
_POOLER = {"1": True, "0": False, "": None}
_DEFAULTS = {
    "application_name": "relet",
    "client_encoding": "UTF8",
    "connect_timeout": "5",
    "target_session_attrs": "read-write",
    # These TCP options detect within 15 s that the server's machine is unreachable.
    # A server that is reachable but hangs is detected by Relet's own statement deadline.
    "keepalives": "1",
    "keepalives_idle": "5",
    "keepalives_interval": "3",
    "keepalives_count": "3",
    "tcp_user_timeout": "14000",
}


class Address(msgspec.Struct, frozen=True):
    """The location of a PostgreSQL store and the options for connecting to it."""

    conninfo: str
    """The libpq connection string. It contains secrets and must never be displayed."""
    shown: str
    """The URL without its secrets."""
    schema: str = "relet"
    pooler: bool | None = None
    listen: Address | None = None
    """The address of the PostgreSQL server itself, used for LISTEN if the main address is a connection pooler."""
    password_function: str = ""

    def current_conninfo(self) -> str:
        """Return `conninfo` with the password that is valid now. Raises psycopg.Error or SettingsError."""
        if not self.password_function:
            return self.conninfo
        return make_conninfo(self.conninfo, password=_call_password_function(self.password_function))

    def split_secrets(self) -> tuple[dict[str, str], dict[str, str]]:
        """Split `conninfo` into two dicts: the options that are safe to display, and the secrets."""
        options = {key: str(value) for key, value in conninfo_to_dict(self.current_conninfo()).items()}
        secrets = {key: options.pop(key) for key in _SECRET_OPTIONS if key in options}
        return options, secrets

    @property
    def host(self) -> str:
        """The host and port, formatted for messages."""
        options = conninfo_to_dict(self.conninfo)
        host = str(options.get("host") or options.get("hostaddr") or "default host")
        port = options.get("port")
        return host if not port else f"[{host}]:{port}" if ":" in host else f"{host}:{port}"

    def servers(self, *, balanced: bool = False) -> tuple[Address, ...]:
        """Return one address per host. With `balanced`, shuffle them if `load_balance_hosts=random` is set."""
        options = conninfo_to_dict(self.conninfo)
        lists = {
            key: str(options[key]).split(",") for key in ("host", "hostaddr", "port") if "," in str(options.get(key))
        }
        if len({len(values) for values in lists.values()}) != 1 or set(lists) == {"port"}:
            # Keep the URL whole if it has only one host.
            # Do the same if its hosts and ports do not pair up, so that libpq reports that error.
            return (self,)
        per_host = [dict(zip(lists, values, strict=True)) for values in zip(*lists.values(), strict=True)]
        if balanced and options.get("load_balance_hosts") == "random":
            per_host.sort(key=lambda _: jitter().uniform(0, 1))
        return tuple(
            msgspec.structs.replace(self, conninfo=make_conninfo(self.conninfo, **host_options))
            for host_options in per_host
        )

    @classmethod
    def parse(cls, url: str, listen_url: str = "") -> Address:
        """Parse a store URL. Raises SettingsError if it is invalid."""
        parts = urlsplit(url)
        # libpq does not decode "+" as a space.
        query = dict(parse_qsl(parts.query.replace("+", "%2B"), keep_blank_values=True))
        shown = _without_secrets(url)
        schema = query.get("schema", "relet")
        pooler = query.get("pooler", "1" if query.get("pgbouncer") == "true" else "")
        if not _SCHEMA.fullmatch(schema):
            raise SettingsError(
                f"Store URL {shown}: schema={schema!r} cannot be used. Use up to 50 lowercase letters, digits and "
                "underscores."
            )
        if pooler not in _POOLER:
            raise SettingsError(
                f"Store URL {shown}: pooler={pooler!r} is not valid. "
                "Use pooler=1 behind a transaction-mode pooler, and pooler=0 without one."
            )
        rest = urlencode({key: value for key, value in query.items() if key not in _RELET_OPTIONS}, quote_via=quote)
        try:
            options = conninfo_to_dict(_join_url(parts._replace(query=rest)))
        except (ProgrammingError, UnicodeDecodeError):
            advice = "Check its syntax. A % in a password must be written as %25."
            if unknown := ", ".join(sorted(query.keys() - _known_options())):
                advice = f"Correct or remove the options that it does not have: {unknown}."
            raise SettingsError(
                f"Store URL {shown} was rejected by libpq, PostgreSQL's client library. {advice}"
            ) from None  # The original error may quote the password.
        with_defaults = {**_DEFAULTS, **{key: str(value) for key, value in options.items() if value is not None}}
        return cls(
            make_conninfo("", **with_defaults),
            shown,
            schema,
            _POOLER[pooler],
            cls.parse(listen_url) if listen_url else None,
            query.get("password_function", ""),
        )


def _call_password_function(name: str) -> str:
    """Return the function's password. If the function fails, that counts as an outage, because a retry may succeed."""
    if "" not in sys.path:  # Make the project's modules importable, even if this command has loaded no app.
        sys.path.append("")
    try:
        function = resolve_name(name)
    except Exception as error:
        raise SettingsError(f"The password function {name} cannot be imported: {describe(error)}") from error
    try:
        password = function()
    except Exception as error:  # noqa: BLE001  Only its type is shown, because its text may quote a secret.
        failure = type(error).__name__
    else:
        if isinstance(password, str) and password:
            return password
        raise SettingsError(
            f"The password function {name} must return a string that is not empty, and cannot be async."
        )
    raise OperationalError(f"the password function {name} raised {failure}")


def _without_secrets(url: str) -> str:
    """Return the URL without its passwords and other secrets."""
    parts = urlsplit(url)
    credentials, at, hosts = parts.netloc.rpartition("@")
    user = credentials.partition(":")[0]
    # Hide the values of unknown options, because one may be a misspelled `password`.
    known = _known_options()
    query = [
        (key, value if key in known else "...")
        for key, value in parse_qsl(parts.query, keep_blank_values=True)
        if key not in _SECRET_OPTIONS
    ]
    return _join_url(parts._replace(netloc=f"{user}{at}{hosts}", query=urlencode(query)))


def _known_options() -> set[str]:
    return {*_RELET_OPTIONS, *(option.keyword.decode() for option in Conninfo.get_defaults())}


def _join_url(parts: SplitResult) -> str:
    """Like `urlunsplit`, but keep the slashes before an empty host, which libpq reads as the local socket."""
    if parts.netloc:
        return urlunsplit(parts)
    query = f"?{parts.query}" if parts.query else ""
    return f"{parts.scheme}://{parts.path}{query}"
