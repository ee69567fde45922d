"""A kombu connection to Relet. It needs no connecting, but a caller who asks for that learns whether the store answers."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Self

from relet.contrib.celery.bridge import Bridge
from relet.errors import StoreError, StoreUnavailable
from relet.introspection.celery import kombu, virtual
from relet.runtime.clock import SECOND


class Connection(kombu.Connection):
    """Checks the store in `connect` and `ensure_connection`, which Beat, the worker and health checks call.

    kombu also connects implicitly before a send. That asks the store nothing, and so cannot wait for it without end.
    """

    connect_timeout: float | None
    transport_options: dict[str, Any]

    @classmethod
    def to(cls, bridge: Bridge, transport: type, options: Mapping[str, Any]) -> Self:
        """Return a connection to the application's store. Of kombu's `options`, only `connect_timeout` applies."""
        timeout = options.get("connect_timeout") or bridge.celery.conf.broker_connection_timeout
        return cls(transport=transport, transport_options={"bridge": bridge}, connect_timeout=timeout)

    def connect(self) -> Any:
        """Connect, or raise ConnectionError if the store does not answer."""
        with self._probe() as probe:
            probe.connect()
        return kombu.Connection.connect(self)

    def ensure_connection(self, *args: Any, **options: Any) -> Self:
        """Wait for the store with kombu's retries and arguments. Raises OperationalError when they are used up."""
        with self._probe() as probe:
            probe.ensure_connection(*args, **options)
        return kombu.Connection.ensure_connection(self)

    def _probe(self) -> Any:
        options = self.transport_options
        return kombu.Connection(transport=_Probe, transport_options=options, connect_timeout=self.connect_timeout)


class _Probe(virtual.Transport):
    """A transport that connects only while the store answers."""

    connection_errors = (ConnectionError,)
    client: Any

    def establish_connection(self) -> Self:
        app = self.client.transport_options["bridge"].app
        with suppress(StoreError):  # Any other error, such as missing tables, is an answer.
            try:
                app._shared_store.ping(round((self.client.connect_timeout or 0) * SECOND))
            except StoreUnavailable as error:
                raise ConnectionError(str(error)) from error
        return self
