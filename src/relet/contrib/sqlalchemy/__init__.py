"""Atomic tasks and an outbox for SQLAlchemy 2, blocking or async, on PostgreSQL, MySQL, MariaDB or SQLite.

add_tables(Base.metadata)           # beside your models, so that Alembic creates the tables
db = Database(app, Session)         # your sessionmaker or scoped session, blocking or async

@app.task(atomic=db)
def pay(order_id: int) -> None:
    db.session.add(Payment(order_id=order_id))
    ship.enqueue(order_id)          # commits with the payment
"""

from relet.contrib.sqlalchemy.database import Database
from relet.contrib.sqlalchemy.tables import add_tables

__all__ = ["Database", "add_tables"]
