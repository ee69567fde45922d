"""Check what Relet assumes about the internals of psycopg."""

from collections import deque

import psycopg
from psycopg.pq import ExecStatus

from relet.introspection.psycopg import error_from_result, execute, fetch_many, pipeline_communicate


def test_statement_returns_its_rows_or_its_error(migrated_pg_url):
    with psycopg.connect(migrated_pg_url, autocommit=True) as connection:
        connection.pgconn.send_query(b"select 7; select 1 / 0")
        rows, failure = connection.wait(execute(connection.pgconn))

    assert rows.get_value(0, 0) == b"7"
    assert isinstance(error_from_result(failure), psycopg.errors.DivisionByZero)


def test_pipeline_returns_every_result(migrated_pg_url):
    with psycopg.connect(migrated_pg_url, autocommit=True) as connection:
        pg = connection.pgconn
        pg.enter_pipeline_mode()
        commands = deque([lambda: pg.send_query_params(b"select 7", None), pg.pipeline_sync])
        results = [result for group in connection.wait(pipeline_communicate(pg, commands)) for result in group]
        while len(results) < 2:
            results += connection.wait(fetch_many(pg))
        pg.exit_pipeline_mode()

    assert [result.status for result in results] == [ExecStatus.TUPLES_OK, ExecStatus.PIPELINE_SYNC]
