"""Run the enqueue hooks of async code where they can see its tenant.

django-tenants keeps the tenant on the connection of the thread that runs the ORM calls. The event loop has a connection
of its own, which stays in the public schema.
"""

from __future__ import annotations

import sys
from contextlib import AbstractContextManager
from contextvars import Context, copy_context
from types import TracebackType
from typing import Generic, TypeVar

from relet.store.external_tx.django import ASYNC_ORM, try_in_orm_thread, used_connections

T = TypeVar("T")


class InTenantThread(Generic[T]):
    """Enters and leaves a block of hooks in the thread that has the tenant. The block's body stays on the event loop.

    The body cannot move too, because it may write in an async transaction. Without django-tenants, or if `enabled` is
    False, `async with` on this object is an ordinary `with` on the block.
    """

    __slots__ = ("_block", "_context", "_enabled")

    def __init__(self, block: AbstractContextManager[T], *, enabled: bool) -> None:
        self._block = block
        self._enabled = enabled
        self._context: Context | None = None
        """The context variables of both halves of a hook, which must be the same for it to reset a variable."""

    async def __aenter__(self) -> T:
        if not (self._enabled and _is_tenant_in_orm_thread()):
            return self._block.__enter__()

        def enter() -> T:
            self._context = copy_context()
            return self._context.run(self._block.__enter__)

        return await try_in_orm_thread(enter, otherwise=enter)

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None
    ) -> bool | None:
        if (context := self._context) is None:
            return self._block.__exit__(kind, error, at)
        import asyncio

        def leave() -> bool | None:
            return context.run(self._block.__exit__, kind, error, at)

        return await asyncio.shield(try_in_orm_thread(leave, otherwise=leave))


def has_tenants() -> bool:
    """Return whether django-tenants is in use, with an asgiref that is not too old for async code."""
    is_in_use = "django_tenants.postgresql_backend.base" in sys.modules
    return is_in_use and (ASYNC_ORM.fits() or bool(ASYNC_ORM.breaking_change()))


def _is_tenant_in_orm_thread() -> bool:
    """Return whether django-tenants is in use, and the async code has not chosen a tenant on the event loop itself.

    It does that with `schema_context`, as a plain `around_run` hook of an async task does.
    """
    if not has_tenants():
        return False
    public = sys.modules["django_tenants.utils"].get_public_schema_name()
    return all(getattr(wrapper, "schema_name", public) == public for wrapper in used_connections())
