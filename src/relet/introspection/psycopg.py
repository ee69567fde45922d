"""The undocumented functions of psycopg that drive libpq without a cursor. `pyproject.toml` bounds its version."""

from psycopg.errors import error_from_result
from psycopg.generators import execute, fetch_many, pipeline_communicate

__all__ = ["error_from_result", "execute", "fetch_many", "pipeline_communicate"]
