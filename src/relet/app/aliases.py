"""The names under which earlier releases exposed the internals of `App` and `Task`.

They keep working, but `dir(app)` and type checkers do not show them. Relet itself uses only the internal names.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from inspect import getattr_static
from typing import Any

APP_ALIASES = {
    "around": "_hooks",
    "asubmit": "_aenqueue_call",
    "asubmit_batch": "_aenqueue_batch",
    "breakers_of_code": "_declared_breakers",
    "budgets_of_code": "_declared_budgets",
    "context_of": "_direct_call_context",
    "default_cron_zone": "_default_cron_zone",
    "follow": "_delete_on_rollback",
    "hash_key": "_hash_key",
    "hooks": "_dead_hooks",
    "inbound_hooks": "_inbound_webhooks",
    "keep_at": "_switch_store",
    "left_by_parents": "_parent_results",
    "limits_of_code": "_declared_limits",
    "max_payload_bytes": "_max_payload_bytes",
    "mocked": "_mocks",
    "moved": "_override_store",
    "parent_result": "_decode_parent_result",
    "patience": "_real_clock",
    "queue_limits_of_code": "_declared_queue_limits",
    "rehearse": "_switch_to_test_store",
    "schedules_of_code": "_declared_schedules",
    "shared": "_shared_store",
    "stored_parent_results": "_stored_parent_results",
    "stored_parents": "_stored_parents",
    "submit": "_enqueue_call",
    "submit_batch": "_enqueue_batch",
    "threads": "_threads",
    "transactions": "_transaction_writer",
    "try_out": "_run_now",
    "warn_on_loop": "_warn_on_loop",
    "weights_of_code": "_declared_weights",
    "when_enqueued": "_when_enqueued",
    "who": "_audit_user",
    "write_jobs": "_enqueue_built_jobs",
}
TASK_ALIASES = {
    "around": "_hooks",
    "bonds": "_dependencies",
    "codec": "_codec",
    "job_of": "_new_job_from_json",
    "keep_at": "_switch_store",
    "left_by_parents": "_parent_results",
    "new_job": "_new_job",
    "new_job_with_input": "_new_job_with_input",
    "prices": "_prices",
    "said": "_call_options",
    "spares": "_exempt_breakers",
    "spec": "_spec",
    "takes_context": "_takes_context",
    "tracing": "_tracing",
    "tx": "_tx",
}


class _Alias:
    """An attribute that forwards reads, assignments and deletions to another name."""

    def __init__(self, name: str, target: str) -> None:
        self._name = name
        self.target = target

    def __get__(self, instance: object, owner: type) -> Any:
        if instance is None:
            # Return only a method. Other descriptors may need an instance.
            member = getattr_static(owner, self.target, None)
            return member if callable(member) else self
        # If a subclass overrides the old name, this is its call of `super()`, which must not lead back to it.
        base = next(cls for cls in owner.__mro__ if getattr_static(cls, self._name, None) is self)
        if base is not owner:
            return getattr_static(base, self.target).__get__(instance, owner)
        return getattr(instance, self.target)

    def __set__(self, instance: object, value: object) -> None:
        setattr(instance, self.target, value)

    def __delete__(self, instance: object) -> None:
        delattr(instance, self.target)


class WithAliases:
    """A base class for hidden aliases. A subclass passes `aliases`, which maps each old name to the current one."""

    __slots__ = ()

    def __init_subclass__(cls, aliases: Mapping[str, str] | None = None, **options: Any) -> None:
        super().__init_subclass__(**options)
        for name, target in (aliases or {}).items():
            setattr(cls, name, _Alias(name, target))
        # A subclass that overrides an old name also overrides the name that Relet calls.
        for base in cls.__mro__[1:]:
            for name, alias in vars(base).items():
                if isinstance(alias, _Alias) and (override := getattr_static(cls, name)) is not alias:
                    setattr(cls, alias.target, override)

    def __dir__(self) -> Iterable[str]:
        return [name for name in super().__dir__() if not isinstance(getattr_static(type(self), name, None), _Alias)]
