"""Installs a Sentry client in the test's own process."""

from collections.abc import Iterator
from contextlib import closing, contextmanager

import pytest
import sentry_sdk


@contextmanager
def installed(client: sentry_sdk.Client) -> Iterator[None]:
    """Use the client during the block. Afterwards, remove it and the event processors that `instrument` has added."""
    scope = sentry_sdk.get_global_scope()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(scope, "_event_processors", [])  # `Scope.clear` keeps them, and no public method removes them.
        scope.set_client(client)
        try:
            with closing(client):
                yield
        finally:
            scope.clear()
            scope.set_client(None)
