"""A shop with the pool settings that are usual in production. A job that uses its one attempt becomes a dead letter."""

import os
from typing import Any

from relet import App
from tests.atomic.orms import AsyncShop, DjangoShop, SqlalchemyShop

POOLS: dict[str, tuple[Any, dict[str, Any]]] = {
    "django": (DjangoShop, {"CONN_MAX_AGE": 600, "CONN_HEALTH_CHECKS": True}),
    "django_defaults": (DjangoShop, {}),
    "django_pool": (DjangoShop, {"OPTIONS": {"pool": True}}),
    "sqlalchemy": (SqlalchemyShop, {"pool_pre_ping": True}),
    "asyncpg": (AsyncShop, {"pool_pre_ping": True}),
}


def declare_tasks(shop: Any) -> Any:
    """Declare the tasks, and return the one that an order enqueues."""

    @shop.task(retry=1)
    def parcel(n: int) -> None:
        shop.write(f"parcel {n}")

    @shop.task(retry=1)
    def payment(n: int) -> None:
        shop.write(f"payment {n}")
        shop.execute("select pg_sleep(0.3)")  # Some transactions must be open at the switchover.
        shop.enqueue(parcel, n)

    return payment


if "SHOP_POOL" in os.environ:
    app = App()
    orm, options = POOLS[os.environ["SHOP_POOL"]]
    declare_tasks(orm(app, os.environ["SHOP_URL"], creates_tables=False, **options))
