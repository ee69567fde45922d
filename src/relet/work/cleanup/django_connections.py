"""Clean up Django's per-thread database connections before and after each run, as Django does around a request."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from typing import Any, cast

from django.db import connections

from relet.introspection.asgiref import executors_by_context
from relet.store.external_tx.django import close_connections, roll_back_uncommitted


def reset_connections() -> None:
    """Prepare this thread's Django database connections for the next job.

    Connections that are broken or older than CONN_MAX_AGE are closed. The others get a health check on their next use.
    With django-tenants, each connection also returns to the public schema, so that a job never starts in the previous
    customer's schema. A connection inside an `atomic()` block is not touched.
    """
    for connection in cast("list[Any]", connections.all()):
        if not connection.in_atomic_block:
            roll_back_uncommitted(connection)
            connection.close_if_unusable_or_obsolete()
            connection.health_check_enabled = True
            if hasattr(connection, "set_schema_to_public"):
                connection.set_schema_to_public()


@asynccontextmanager
async def in_own_thread() -> AsyncGenerator[None]:
    """Give this async job its own thread for Django ORM calls.

    Otherwise all async jobs of a process would share one thread and its connections. The thread starts when the job
    first uses the ORM, and closes its connections after the last ORM call. A job that is stopped does not wait for the
    thread to finish.
    """
    from asgiref.sync import ThreadSensitiveContext  # Django 2 comes without asgiref.

    context: Any = ThreadSensitiveContext()
    threads = executors_by_context()
    await context.__aenter__()
    try:
        yield
    finally:
        thread = threads.pop(context, None)
        await context.__aexit__(None, None, None)
        if thread is not None:
            thread.submit(close_connections)
            thread.shutdown(wait=False)
