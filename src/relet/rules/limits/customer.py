"""Identify the customer that a job belongs to, and keep the jobs of paused or throttled customers from starting.

The code calls such a pause or throttle a "hold". This module does no I/O.
"""

from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple, cast

import msgspec
from msgspec.structs import replace

from relet.formats.field_errors import field_error
from relet.formats.redact import is_secret_name
from relet.job.job import Claim, options_of
from relet.job.outcome import Ended, Outcome
from relet.rules.costs.costs import tenant_of
from relet.runtime.clock import DAY

CUSTOMER = "customer"
TENANT = "tenant"
ARGS = "args."
CUSTOMER_ARGUMENTS = tuple(
    name + end for name in ("customer", "tenant", "account", "organization", "org", "client") for end in ("", "_id")
)
"""The argument names that identify a job's customer if the job has no tenant. The first match is used."""
HOLD = "hold:"
"""The prefix of the name under which a hold is stored."""
PARKED_US = DAY
"""How long a hold postpones a job at a time. The job is woken early if the hold ends sooner."""


def checked_field(field: str) -> str:
    """Validate and return a field to group jobs by: `customer`, `tenant` or `args.PATH`. Raises UsageError."""
    path = field.removeprefix(ARGS).split(".")
    if field not in (CUSTOMER, TENANT) and not (field.startswith(ARGS) and all(path) and "=" not in field):
        raise field_error(
            "field", f"Jobs cannot be grouped by {field!r}. Use customer, tenant, or an argument, like args.user.id."
        )
    if any(map(is_secret_name, path)):
        raise field_error(
            "field",
            f"Jobs cannot be grouped by {field!r}, because that name suggests a secret, and Relet hides such values. "
            "Use another argument.",
        )
    return field


def argument(args: Any, path: Iterable[str], default: Any = None) -> Any:
    """Return the value at `path` in decoded arguments, or `default` if it is missing."""
    for step in path:
        if not isinstance(args, dict) or step not in args:
            return default
        args = cast("dict[str, Any]", args)[step]
    return args


def field_value(field: str, args: str, options: str | None) -> str:
    """Return a stored job's value for `field`, which is `customer`, `tenant` or `args.PATH`.

    Return an empty string if the value is missing, or is not text, a number or a boolean.
    """
    return field_values(field, (args,), (options,))[0]


def field_values(field: str, args: Sequence[str], options: Sequence[str | None]) -> list[str]:
    """Return the value of `field` (`customer`, `tenant` or `args.PATH`) for each of several stored jobs."""
    if field.startswith(ARGS):
        first, *path = field.removeprefix(ARGS).split(".")
        values = [arguments.get(first) for arguments in _decode_arguments(args)]
        return list(map(_scalar_text, [argument(item, path) for item in values] if path else values))
    tenants = {item: tenant_of(options_of(item)) if item else "" for item in set(options)}
    values = [tenants[item] for item in options]
    if field == TENANT or all(values):
        return values
    decoded = _decode_arguments(args)
    # Skip argument names that none of the jobs use, which is much faster for thousands of jobs.
    names_in_use = set[str]().union(*decoded)
    for name in CUSTOMER_ARGUMENTS:
        if name in names_in_use:
            values = [
                value or _scalar_text(arguments.get(name, "")) for value, arguments in zip(values, decoded, strict=True)
            ]
    return values


def _scalar_text(value: object) -> str:
    if isinstance(value, str):
        return value
    if type(value) is int:
        return str(value)
    return msgspec.json.encode(value).decode() if isinstance(value, bool | float) else ""


def _decode_arguments(args: Sequence[str]) -> list[dict[str, Any]]:
    try:
        return list(map(_ARGUMENTS.decode, args))
    except (msgspec.MsgspecError, RecursionError):
        return [_decode_arguments((text,))[0] for text in args] if len(args) > 1 else [{}]


_ARGUMENTS = msgspec.json.Decoder(dict[str, Any])


class CustomerHold(NamedTuple):
    """An operator's pause or throttle of one customer's jobs.

    It applies to the jobs in which `field` (such as `tenant` or `args.user.id`) equals `value`. These jobs do not start
    at all, or start no faster than `rate`.
    """

    name: str
    field: str
    value: str
    rate: str
    """The allowed start rate, or an empty string if the customer is paused."""
    reason: str
    created_by: str
    created_at: int
    until_at: int | None
    next_at: int
    """The time at which the throttle allows the customer's next job to start."""

    def is_active(self, now: int) -> bool:
        return self.until_at is None or now < self.until_at

    @property
    def ticket(self) -> str:
        """The id that this throttle saves on a job that it lets through, so that the job is not throttled twice.

        The id contains the time at which the throttle was set, so the job has to pass a changed throttle again.
        """
        return f"{self.name}@{self.created_at}"

    def blocks_job(self, args: str, options: str | None) -> bool:
        """Return whether the job must wait. Customers are compared by hash, because `self.value` may be encrypted."""
        return (
            hold_name(self.field, field_value(self.field, args, options)) == self.name
            and self.ticket not in options_of(options).admitted
        )

    @property
    def outcome(self) -> Outcome:
        """The outcome that postpones a held job. It does not count as an attempt."""
        why = f"its customer is {'throttled' if self.rate else 'paused'}"
        return Outcome(Ended.SNOOZE, error=why, delay_us=PARKED_US, breaker=self.name, started=False)


def apply_holds(claims: Iterable[Claim], holds: Iterable[CustomerHold]) -> tuple[Claim, ...]:
    """Return all of the claims, with `Claim.hold` set on the held ones so that the worker postpones them."""
    by_name = {hold.name: hold for hold in holds}
    if not by_name:
        return tuple(claims)
    fields = sorted({hold.field for hold in by_name.values()})

    def checked(claim: Claim) -> Claim:
        for field in fields:
            hold = by_name.get(hold_name(field, field_value(field, claim.args, claim.options)))
            if hold is not None and hold.blocks_job(claim.args, claim.options):
                return replace(claim, hold=hold.outcome)
        return claim

    return tuple(map(checked, claims))


def hold_name(field: str, value: str) -> str:
    """Return the stored name of a customer's hold, which contains a hash of `field` and `value`.

    Pauses and throttles get the same name, so a customer can have only one of them at a time.
    """
    from hashlib import blake2b

    return HOLD + blake2b(f"{field}\0{value}".encode(), digest_size=8).hexdigest()
