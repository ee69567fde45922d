"""Control which users of the API and the dashboard may see encrypted job data in decrypted form.

The server's store connections decrypt values only inside a `DecryptionGuard.for_visitor` block.
"""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager

import msgspec

from relet.app import App
from relet.formats.redact import redact_json
from relet.formats.textsafe import clip, storable
from relet.operations.visitor import Visitor
from relet.runtime.clock import SECOND
from relet.store.port.store import Store

AUDIT_ACTION = "values.decrypt"
REFRESH_AUDIT_INTERVAL_US = 60 * SECOND
"""How often an open dashboard page that shows decrypted values is recorded in the audit log.

Such a page refreshes every second, which is too often to log each time.
"""


class DecryptionGuard:
    """Decrypts values for users whose role allows it, and records each access in the audit log."""

    def __init__(self, app: App) -> None:
        self._app = app
        self._audited_refreshes: tuple[int, set[tuple[str, ...]]] = (0, set())

    def cache_scope(self, visitor: Visitor, *, refresh: bool = False) -> object:
        """Return an extra part for the response cache's key, so that one user never gets another's decrypted data.

        - If the user cannot see decrypted data, return None. Such users share cached responses.
        - If an open page is updating itself (`refresh`), return the user's identity. The response is cached per user.
        - Otherwise return a new object. This bypasses the cache, so that the audit log records every access.
        """
        if not (self._app.settings.keys and self._may_decrypt(visitor)):
            return None
        return (visitor.name, visitor.role, visitor.via) if refresh else object()

    @contextmanager
    def for_visitor(
        self, store: Store, visitor: Visitor, subject: str, params: object = None, *, refresh: bool = False
    ) -> Generator[None]:
        """Let the store decrypt values inside this block, if the user's role allows it.

        If anything is decrypted, the access is recorded in the audit log with `subject` and `params`. Pass an empty
        `subject` for a request that changes data, because such a request gets its own audit entry.

        `refresh` is True for a live update of an open page or stream, which is not logged every time. Raises the
        store's error if the audit entry cannot be written.
        """
        keys = store.encryption
        if keys is None or not self._may_decrypt(visitor):
            yield
            return
        keys.concealing = False
        before = keys.decrypted
        try:
            yield
        finally:
            keys.concealing = True
        if keys.decrypted > before and subject:
            params_json = clip(redact_json(msgspec.json.encode(params or {}, enc_hook=str).decode()), 4_000)
            write = self._audit_once_per_interval if refresh else self._audit
            write(store, visitor, storable(clip(subject, 512)), params_json, keys.decrypted - before)

    def _may_decrypt(self, visitor: Visitor) -> bool:
        return visitor.may_decrypt(self._app.settings.decrypt_role)

    def _audit(self, store: Store, visitor: Visitor, subject: str, params: str, values: int) -> None:
        audit_id = self._app.ids.job()
        store.begin_audit(audit_id, visitor.name, visitor.role.word, visitor.via, AUDIT_ACTION, subject, params, "")
        store.end_audit(audit_id, "done", values, None, None)

    def _audit_once_per_interval(self, store: Store, visitor: Visitor, subject: str, params: str, values: int) -> None:
        minute = self._app.clock.steady() // REFRESH_AUDIT_INTERVAL_US
        access = (visitor.name, visitor.via, subject, params)
        if self._audited_refreshes[0] != minute:
            self._audited_refreshes = (minute, set())
        if access not in self._audited_refreshes[1]:
            self._audit(store, visitor, subject, params, values)
            self._audited_refreshes[1].add(access)
