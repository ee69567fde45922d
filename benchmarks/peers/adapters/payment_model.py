"""The row that the atomic tasks write, and their engine."""

import os

from sqlalchemy import create_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column

CONCURRENCY = 10
"""The jobs that a worker runs at once, which is the default of Relet."""

engine = create_engine(os.environ["BENCH_URL"].replace("postgresql:", "postgresql+psycopg:"))


class Base(DeclarativeBase):
    """The application's tables."""


class Payment(Base):
    """What one job writes."""

    __tablename__ = "payments"
    id: Mapped[int] = mapped_column(primary_key=True)
    cents: Mapped[int]
