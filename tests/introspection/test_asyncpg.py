"""Check what Relet assumes about the internals of asyncpg."""

import asyncio

import asyncpg
import psycopg

from relet.introspection.asyncpg import connection_address, has_connection_address


def test_pooled_connection_reports_the_same_address_as_psycopg(migrated_pg_url):
    with psycopg.connect(migrated_pg_url) as reference:
        info = reference.info
        address = {"host": info.host, "port": info.port, "database": info.dbname, "user": info.user}
        password = info.password

    async def check():
        pool = asyncpg.create_pool(**address, password=password, min_size=1, server_settings={"options": "-c jit=off"})
        async with pool, pool.acquire() as connection:
            assert has_connection_address(connection)
            assert connection_address(connection) == (*map(str, address.values()), "-c jit=off")

    asyncio.run(check())
