"""Keep the connections of SQLAlchemy's async engines from reaching another event loop.

A connection of asyncpg belongs to the loop that opened it. On another loop, such as a web server's, it can report
commits that never happened. A worker's loop therefore uses an engine's pool only as long as no other loop does. From
then on, it has a pool of its own.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from functools import cache
from threading import current_thread
from weakref import WeakKeyDictionary, WeakValueDictionary

from sqlalchemy import event
from sqlalchemy.engine import Connection, Dialect, Engine
from sqlalchemy.pool import Pool, QueuePool

from relet.introspection.sqlalchemy import choose_pools_with, replace_pool, unsupported
from relet.runtime.forksafe import ProcessLock
from relet.work.cleanup.task_thread import TaskThread

LOOP_BOUND_DRIVERS = ("asyncpg", "aiomysql", "asyncmy")

_LOCK = ProcessLock()
_LOOPS: WeakValueDictionary[asyncio.AbstractEventLoop, LoopPools] = WeakValueDictionary()
_OWNERS: WeakKeyDictionary[Pool, LoopPools | None] = WeakKeyDictionary()
"""The worker's loop that uses each engine's pool, or None if the application uses it."""


class LoopPools:
    """The pools of one event loop that runs tasks."""

    def __init__(self) -> None:
        self.own: dict[Dialect, Pool] = {}
        """The pools that no engine holds. An engine shares its dialect only with its copies from `execution_options`."""
        self.lifetime = self._close_with_loop()

    def pool_for(self, engine: Engine, pool: QueuePool) -> Pool:
        """Return the engine's pool if no other loop has used it, and otherwise one like it."""
        if engine.dialect not in self.own:
            has_connections = pool.checkedin() or pool.checkedout()
            if _OWNERS.setdefault(pool, None if has_connections else self) is self:
                return pool
            self.own[engine.dialect] = pool.recreate()
        return self.own[engine.dialect]

    async def _close_with_loop(self) -> AsyncGenerator[None]:
        """Close the connections when the loop shuts its async generators down, which `asyncio.run` also does."""
        from sqlalchemy.util import greenlet_spawn

        try:
            yield
        finally:
            with _LOCK.here():
                pools = {*self.own.values(), *(pool for pool, owner in _OWNERS.items() if owner is self)}
                self.own.clear()
            for pool in pools:
                await greenlet_spawn(pool.dispose)


@cache
def separate_pools() -> None:
    """Let every engine choose its pool by the calling loop. If SQLAlchemy prevents that, refuse the unsafe connections."""
    with _LOCK.here():
        if not choose_pools_with(_choose_pool):
            event.listen(Engine, "engine_connect", _refuse_shared_pool)


def _refuse_shared_pool(connection: Connection) -> None:
    driver = getattr(connection.dialect, "driver", "")
    is_shared = driver in LOOP_BOUND_DRIVERS and isinstance(connection.engine.pool, QueuePool)
    if is_shared and isinstance(current_thread(), TaskThread):
        connection.close()
        raise unsupported(f"let a job use pooled connections of {driver}", "event loops cannot get separate pools")


def _choose_pool(engine: Engine) -> Pool | None:
    """Return the pool for a worker's loop. For any other caller, make the engine's pool safe to use, and return None."""
    if getattr(engine.dialect, "driver", "") not in LOOP_BOUND_DRIVERS:
        return None
    pools = _pools_of_this_loop()
    with _LOCK.here():
        pool = engine.pool
        if not isinstance(pool, QueuePool):
            return None
        if pools is not None:
            return pools.pool_for(engine, pool)
        if (worker := _OWNERS.get(pool)) is not None:
            worker.own[engine.dialect] = pool
            replace_pool(engine, pool.recreate())
        _OWNERS[engine.pool] = None
    return None


def _pools_of_this_loop() -> LoopPools | None:
    from sqlalchemy.util import await_only  # A blocking application may lack the package greenlet.

    try:
        loop = asyncio.get_running_loop()
    except RuntimeError:
        return None
    pools = _LOOPS.get(loop)
    if pools is None and isinstance(thread := current_thread(), TaskThread):
        pools = thread.pools = _LOOPS[loop] = LoopPools()
        await_only(anext(pools.lifetime))
    return pools
