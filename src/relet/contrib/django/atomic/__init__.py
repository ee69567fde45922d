"""Atomic tasks and an outbox for Django's ORM, on PostgreSQL, MySQL, MariaDB or SQLite.

    INSTALLED_APPS += ["relet.contrib.django", "relet.contrib.django.atomic"]

    @app.task(atomic=True)
    def pay(order_id: int) -> None:
        Payment.objects.create(order_id=order_id)
        ship.enqueue(order_id)          # commits with the payment

The database is `RELET["atomic_database"]`, or else "default".
"""

from relet.contrib.django.atomic.database import Database

__all__ = ["Database"]
