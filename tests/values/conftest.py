"""The public test harness on SQLite and PostgreSQL."""

from tests.work.flows.conftest import app, bed, flows_postgres, t

__all__ = ["app", "bed", "flows_postgres", "t"]
