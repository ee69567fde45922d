"""Operations that report which encryption keys are in use, and rotate them."""

from __future__ import annotations

from collections import Counter
from contextlib import closing

from relet.errors import Refused
from relet.formats.envelope import NEED, PLAIN
from relet.formats.textsafe import describe
from relet.operations.operation import Input, Invocation, act, query
from relet.operations.visitor import Role
from relet.records.access import EncryptionKey, KeyReport
from relet.records.record import decode_string_list
from relet.runtime.clock import MS, SECOND, pause
from relet.store.external_tx.application import ApplicationDatabase
from relet.store.external_tx.background import BackgroundConnector
from relet.store.external_tx.encryption import scan_values, set_mark
from relet.store.external_tx.receipts import check_owner
from relet.store.port.encryption import Scanned

MAX_PASSES = 5
"""The maximum number of times that a rotation of encryption keys scans all stored values.

A scan can miss rows that are locked, and values that are copied while it runs. The scan is therefore repeated until it
finds nothing more to re-encrypt.
"""
REQUEST_TIME_LIMIT_US = 5 * SECOND
DATABASE_TIMEOUT_US = 30 * SECOND
WRITER_PAUSE_US = 5 * MS


class ScanValues(Input):
    """A request to count how many stored values each encryption key protects, one page of values at a time."""

    after: str = ""
    """The `next` cursor of the previous response."""


@query("keys.list", "/keys", role=Role.ADMIN)
def ls(call: Invocation, params: ScanValues) -> KeyReport:
    """Count the stored values that each encryption key protects. This reads every stored value."""
    return _report(call, *_with_outboxes(call, _scan_pass(call, params.after, rotate=False), rotate=False))


class RotateKeys(ScanValues):
    """The options for re-encrypting stored values with the first configured key."""

    force: bool = False
    """Rotate even if some live workers do not have the new key."""


@act("keys.rotate", "/keys/rotate", role=Role.ADMIN)
def rotate(call: Invocation, params: RotateKeys) -> KeyReport:
    """Re-encrypt all stored values with the first configured key, while jobs keep running.

    It is safe to stop and restart a rotation.
    """
    keys = call.store.encryption
    if keys is None:
        raise Refused(
            "No encryption keys are configured, so nothing was rotated. "
            "Set RELET_KEYS to the new key, followed by the old ones."
        )
    if call.store.insights.has_move_record():
        raise Refused(
            "A move has not finished, and would still bring values with the old key, so nothing was rotated. Repeat this "
            "when relet move has ended."
        )
    if not params.force and (without := _workers_without(call, keys.current)):
        raise Refused(
            f"The new encryption key {keys.current} is unknown to live workers ({', '.join(without[:5])}). They could "
            "not decrypt jobs after a rotation, so nothing was rotated. Restart them with this key in RELET_KEYS, or "
            "force the rotation."
        )
    call.store.set_encrypted(is_encrypted=keys.current is not None)
    last = _scan_pass(call, params.after, rotate=True)
    rewritten = last.rewritten
    for _ in range(MAX_PASSES - 1 if call.time_limit_us is None else 0):
        if last.rewritten or any(last.values[key] for key in (None, *keys.key_ids) if key != keys.current):
            last = _scan_pass(call, "", rotate=True)
            rewritten += last.rewritten
    total, unchecked = _with_outboxes(call, last._replace(rewritten=rewritten), rotate=True)
    call.audit.done = total.rewritten
    return _report(call, total, unchecked)


def _with_outboxes(call: Invocation, total: Scanned, *, rotate: bool) -> tuple[Scanned, list[str]]:
    """After the store's last page, add the application's outboxes and receipts. Also say which could not be read."""
    if total.next is not None:
        return total, []
    databases = call.app._databases
    if not databases and call.store.has_seen_outbox() and not call.app.tasks:
        return total, ["the outbox and the receipts were not checked, because no app was loaded: name it with -A"]
    unchecked: list[str] = []
    for database in databases:
        try:
            found = _scan_database(call, database, rotate=rotate)
        except Exception as error:  # noqa: BLE001  each ORM and driver has its own errors
            unchecked.append(f"the outbox and the receipts were not checked: {describe(error)}")
        else:
            total = Scanned(total.values + found.values, total.rewritten + found.rewritten, None)
    return total, unchecked


def _scan_database(call: Invocation, database: ApplicationDatabase, *, rotate: bool) -> Scanned:
    with closing(BackgroundConnector(database, DATABASE_TIMEOUT_US)) as connector, connector.connect() as sql:
        if rotate:
            check_owner(sql, database.name, call.store.insights.origin())
            set_mark(sql, database.name, is_encrypted=call.store.is_encrypted())
        return scan_values(sql, database.name, call.app.settings.keys, rotate=rotate)


def _scan_pass(call: Invocation, after: str, *, rotate: bool) -> Scanned:
    """Count how many stored values use each encryption key. With `rotate`, re-encrypt the values.

    The values are read page by page, until none are left or the request runs out of time. The callback `call.on_item`
    receives the result of each page.
    """
    until = None if call.time_limit_us is None else call.app.clock.steady() + REQUEST_TIME_LIMIT_US
    total = Scanned(Counter(), 0, after)
    while total.next is not None and (until is None or call.app.clock.steady() < until):
        page = call.store.scan_values(total.next, rotate=rotate)
        total = Scanned(total.values + page.values, total.rewritten + page.rewritten, page.next)
        if call.on_item is not None:
            call.on_item(page)
        if page.rewritten and call.store.has_single_writer:
            pause(WRITER_PAUSE_US)
        call.yield_connection()
    return total


def _report(call: Invocation, scanned: Scanned, unchecked: list[str]) -> KeyReport:
    keys = call.store.encryption
    values = scanned.values
    current, known = (keys.current, keys.key_ids) if keys else (None, ())
    entries = [
        EncryptionKey(key or PLAIN, values[key], key == current, key in (None, *known), _workers_without(call, key))
        for key in dict.fromkeys((current, *known, *values))
    ]
    return KeyReport(
        entries, scanned.rewritten, values.total() - values[current] + len(unchecked), scanned.next, tuple(unchecked)
    )


def _workers_without(call: Invocation, key_id: str | None) -> list[str]:
    live = [row for row in call.store.insights.sessions() if row.live]
    return sorted({row.worker for row in live if key_id and NEED + key_id not in decode_string_list(row.offers)})
