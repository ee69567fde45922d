"""Our own books: a table in the store's database, so that an order and the success of its job are one commit."""

from __future__ import annotations

from typing import Any

from examples.database import run


def open_books(db: Any) -> None:
    """Make the table if it is not there. A second order of one number is an error, not a row."""
    run(
        db,
        "create table if not exists purchase (number text not null primary key, item text not null, claim integer not null)",
    )


def enter(db: Any, number: str, item: str, claim: int) -> None:
    """Write an order, and which run of its job does it. Raises the database's error if it is there already."""
    run(db, "insert into purchase values (:number, :item, :claim)", number=number, item=item, claim=claim)


def entered(db: Any) -> list[str]:
    """The numbers of all orders."""
    return [number for (number,) in run(db, "select number from purchase")]
