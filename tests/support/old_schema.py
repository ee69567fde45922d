"""Creates a store with an earlier version of the schema, by running the first migration steps."""

import pytest

from relet.store.db.tables import steps
from relet.store.postgres import migrate as postgres_migration
from relet.store.schema import bring_up_to_date
from relet.store.sqlite import migrate as sqlite_migration


def migrate_to(url: str, last: int) -> None:
    with pytest.MonkeyPatch.context() as patch:
        for migration in (sqlite_migration, postgres_migration):
            patch.setattr(migration, "pending", lambda engine, version: steps(engine)[version:last])
            patch.setattr(migration, "check", lambda *_: None)
        bring_up_to_date(url)
