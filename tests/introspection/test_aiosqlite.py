"""Check what Relet assumes about the internals of aiosqlite."""

import asyncio
import sqlite3

import aiosqlite

from relet.introspection.aiosqlite import unwrap_aiosqlite


def test_sqlite3_connection_is_found():
    async def unwrap():
        async with aiosqlite.connect(":memory:") as connection:
            return unwrap_aiosqlite(connection)

    assert isinstance(asyncio.run(unwrap()), sqlite3.Connection)
