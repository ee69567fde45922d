"""A Celery result backend in Relet's store: `result_backend = "relet"`.

Waiting for many results puts a load on the store that does not grow with their number.
"""

from __future__ import annotations

from base64 import b64decode, b64encode
from collections import OrderedDict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Any, cast

from relet.contrib.celery.bridge import KEEP_US, Bridge
from relet.formats.envelope import require_decrypted
from relet.introspection.celery import (
    ZERO_MEANS_NO_TIMEOUT,
    backends,
    exceptions,
    known_outcome,
    results,
    set_outcome,
    states,
)
from relet.job.steps import FOREVER_US
from relet.runtime.clock import FAR_FUTURE, MS, SECOND, Clock, pause
from relet.store.jobs.adapters import count_fields, take_lock
from relet.store.port.adapters import celery_chord_key, counter_key

Key = str | bytes
"""Celery's own keys are bytes. Applications also pass text, which Redis accepts."""
Meta = dict[str, Any]
"""A task's state, as Celery's backends return it."""

LAST_POSITION = 2**31
CALLBACK_SHARE = 10
"""A wait spends at most one part in this many on the callback that looks for a failed parent."""


@dataclass
class _FirstWrite:
    """A write of a task's state that assumes that the task has none yet."""

    key: bytes
    is_refused: bool = False


_FIRST_WRITE: ContextVar[_FirstWrite] = ContextVar("relet_celery_first_write")


def _first_write_of(key: Key) -> _FirstWrite | None:
    first = _FIRST_WRITE.get(None)
    return first if first and first.key == key else None


class Backend(backends.KeyValueStoreBackend):
    """Keeps results until `result_expires`. A chord counts distinct members, so one that runs twice counts once."""

    app: Any
    expires: float | None
    supports_autoexpire = True
    supports_native_join = True
    is_failing_chord = False
    """True while Celery revokes the body of a failed chord. Each thread has its own backend."""
    _last_stored_key: bytes | None = None

    @property
    def _bridge(self) -> Bridge:
        return self.app.relet_adapter.bridge

    def as_uri(self, include_password: bool = False) -> str:  # noqa: ARG002  Celery's signature
        return "relet://"

    def store_result(self, task_id: str, result: Any, state: str, *args: Any, **options: Any) -> Any:
        """Store a task's state. Its first one takes a single statement.

        Celery reads the old state first, so as not to overwrite a success. There is usually none, so its code first runs
        on that assumption, and runs again if the write has proved it wrong.
        """
        store = partial(backends.KeyValueStoreBackend.store_result, self, task_id, result, state, *args, **options)
        first = _FirstWrite(cast("Any", self).get_key_for_task(task_id))
        if first.key == self._last_stored_key:
            return store()
        self._last_stored_key = first.key
        token = _FIRST_WRITE.set(first)
        try:
            stored = store()
        finally:
            _FIRST_WRITE.reset(token)
        return store() if first.is_refused else stored

    def get(self, key: Key) -> bytes | None:
        return None if _first_write_of(key) else self.mget([key])[0]

    def mget(self, keys: Sequence[Key]) -> list[bytes | None]:
        names = [_key_name(key) for key in keys]
        found = self.read_stored(names)
        return [found.get(name) for name in names]

    def read_stored(self, keys: Sequence[str]) -> dict[str, bytes]:
        """Return the values of those keys that have one."""
        return {key: _from_text(text) for key, text in self._bridge.read(lambda store: store.read_values(keys))}

    def key_of(self, task_id: str) -> str:
        """Return the key of a task's state."""
        return cast("Any", self).get_key_for_task(task_id).decode()

    def stores(self, result: Any) -> bool:
        """Return whether this is the result of a single task, whose state is kept here. Each thread has its own backend."""
        backend = result.backend if isinstance(result, results.AsyncResult) else None
        return isinstance(backend, Backend) and backend.app is self.app

    def set(self, key: Key, value: str | bytes) -> None:
        keep_us = round(self.expires * SECOND) if self.expires else FOREVER_US
        if first := _first_write_of(key):
            first.is_refused = not self._bridge.try_add(_key_name(key), _to_text(value), keep_us)
        else:
            self._bridge.put(_key_name(key), _to_text(value), keep_us)

    def delete(self, key: Key) -> None:
        self._bridge.delete(_key_name(key))

    def wait_for_pending(self, result: Any, on_message: Callable[[Meta], object] | None = None, **options: Any) -> Any:
        """Wait for a result. As with Redis, `on_message` gets its states, and a failed parent raises its own error."""
        meta = self._poll_one(
            result.id, options.get("timeout"), options.get("interval"), options.get("on_interval"), on_message
        )
        set_outcome(result, meta)
        if on_interval := options.get("on_interval"):
            on_interval()
        return result.maybe_throw(propagate=options.get("propagate", True), callback=options.get("callback"))

    def wait_for(
        self,
        task_id: str,
        timeout: float | None = None,
        interval: float = 0.5,
        no_ack: bool = True,  # noqa: ARG002  Celery's signature
        on_interval: Callable[[], object] | None = None,
    ) -> Meta:
        return self._poll_one(task_id, timeout, interval, on_interval, None)

    def _poll_one(
        self,
        task_id: str,
        timeout: float | None,
        interval: float | None,
        on_interval: Callable[[], object] | None,
        on_message: Callable[[Meta], object] | None,
    ) -> Meta:
        clock = self._bridge.app._real_clock
        deadline = Deadline(clock, timeout, interval)
        due_at = clock.steady()
        seen = None
        while True:
            meta = cast("Any", self).get_task_meta(task_id)
            if on_message and "task_id" in meta and repr(meta) != seen:  # Equal exceptions do not compare equal.
                seen = repr(meta)
                on_message(meta)
            if meta["status"] in states.READY_STATES:
                return meta
            if on_interval and (now := clock.steady()) >= due_at:  # It reads all the unfinished members of a chord.
                on_interval()
                due_at = now + CALLBACK_SHARE * (clock.steady() - now)
            deadline.pause()

    def iter_native(
        self,
        result: Any,
        timeout: float | None = None,
        interval: float | None = 0.5,
        no_ack: bool = True,  # noqa: ARG002  Celery's signature
        on_message: Callable[[Meta], object] | None = None,
        on_interval: Callable[[], object] | None = None,
    ) -> Iterator[tuple[str, Any]]:
        """Yield the id and the final state of each member as it ends. As with Redis, a nested group yields its members."""
        deadline = Deadline(self._bridge.app._real_clock, timeout, interval)
        unfinished: list[Any] = []
        others: list[Any] = []
        for member in result.results:
            if isinstance(member, results.ResultSet):
                yield member.id, member.results
            elif member.ignored:
                yield member.id, {"status": states.PENDING, "result": None}
            elif meta := known_outcome(member):
                yield member.id, meta
            else:
                (unfinished if self.stores(member) else others).append(member)
        for member, meta in ResultPoller(self, unfinished, on_message).poll_until_done(deadline, on_interval):
            yield member.id, meta
        for member in others:  # A `ResultSet` may also hold the results of another application.
            member.get(deadline.left_seconds, propagate=False, disable_sync_subtasks=False)
            yield member.id, known_outcome(member)

    def chord_error_from_stack(self, callback: Any, exc: Exception | None = None) -> Any:
        self.is_failing_chord = True
        try:
            return backends.KeyValueStoreBackend.chord_error_from_stack(self, callback, exc)
        finally:
            self.is_failing_chord = False

    def set_chord_size(self, group_id: str, chord_size: int) -> None:
        self._bridge.put(celery_chord_key(group_id, "size"), str(chord_size))

    def add_to_chord(self, group_id: str, result: Any) -> None:
        self._bridge.put(celery_chord_key(group_id, "added"), "", field=result.id)

    def apply_chord(self, header_result_args: Any, _body: object, **_options: object) -> None:
        """Save the shape of a header with nested groups. A lazy header is not evaluated."""
        members = header_result_args[1]
        if type(members) in (list, tuple) and any(isinstance(member, results.GroupResult) for member in members):
            self.app.GroupResult(*header_result_args).save(backend=self)

    def on_chord_part_return(self, request: Any, state: str, result: object, **_options: object) -> None:
        """Record the end of a chord's member, and continue the chord if it was the last one."""
        group = request.group
        if not group or not request.id:
            return
        base = cast("Any", self)
        position = LAST_POSITION if request.group_index is None else request.group_index
        member = base.encode([position, request.id, state, base.encode_result(result, state)])
        self._bridge.put(celery_chord_key(group, "ended"), _to_text(member), field=str(request.id))
        if (members := self._members_if_complete(group)) is None:
            return
        # The lock chooses one of the members that end together. A failed chord can still succeed after a retry.
        has_failed = any(state in states.PROPAGATE_STATES for _, _, state, _ in members)
        lock = celery_chord_key(group, "failed" if has_failed else "succeeded")
        if self._bridge.write(partial(take_lock, lock, str(request.id), KEEP_US)):
            self._continue_chord(group, self.app.signature(request.chord), members)

    def _members_if_complete(self, group: str) -> list[Any] | None:
        bridge = self._bridge
        size = bridge.get(celery_chord_key(group, "size"))
        # The member has been committed before this count, so of two members that end together, one sees both.
        # Celery sets the size only before it sends the last member. Counting until then keeps the counter up to date.
        ended, added = bridge.write(partial(count_fields, _counted_keys(group), 2 * KEEP_US))
        if size is None or ended < int(size) + added:
            return None
        rows = bridge.read(lambda store: store.read_values([celery_chord_key(group, "ended")]))
        if len(rows) < int(size) + added:  # Members have expired, or the chord has just been continued.
            return None
        members = [cast("Any", self).decode(_from_text(text)) for _, text in rows]
        return sorted(members, key=lambda member: member[0]) or None

    def _continue_chord(self, group: str, body: Any, members: Sequence[Any]) -> None:
        try:
            body.delay(self._chord_results(group, members))
        except Exception as error:  # noqa: BLE001  any error fails the chord, as in Celery's own backends
            failure = error if isinstance(error, exceptions.ChordError) else exceptions.ChordError(repr(error))
            self.chord_error_from_stack(body, failure)
        else:
            keys = _counted_keys(group)
            self._bridge.delete(celery_chord_key(group, "size"), *keys, *map(counter_key, keys))

    def _chord_results(self, group: str, members: Sequence[Any]) -> list[Any]:
        base = cast("Any", self)
        for _, task_id, state, value in members:
            if state in states.PROPAGATE_STATES:
                cause = base.exception_to_python(value)
                raise exceptions.ChordError(f"Dependency {task_id} raised {cause!r}") from cause
        if nested := base.restore_group(group):
            with results.allow_join_result():
                return nested.join(timeout=self.app.conf.result_chord_join_timeout)
        return [value for *_, value in members]


class GroupResult(results.GroupResult):
    """The result of a group. It reads its members together when `get()` on a later step looks for their failures."""

    backend: Any
    results: Any

    def maybe_throw(self, callback: Any = None, propagate: bool = True) -> None:
        backend = self.backend
        if callback is not None or not isinstance(backend, Backend):
            results.GroupResult.maybe_throw(self, callback, propagate)
            return
        read_outcomes(backend, [each for each in self.results if backend.stores(each) and not known_outcome(each)])
        for member in self.results:
            if not backend.stores(member) or known_outcome(member):
                member.maybe_throw(callback=None, propagate=propagate)


def _counted_keys(group: str) -> list[str]:
    return [celery_chord_key(group, "ended"), celery_chord_key(group, "added")]


def _key_name(key: Key) -> str:
    return key if isinstance(key, str) else key.decode()


def _to_text(value: str | bytes) -> str:
    return b64encode(value.encode() if isinstance(value, str) else value).decode()


def _from_text(text: str) -> bytes:
    return b64decode(require_decrypted(text, "The result"))


# ── Waiting for many results ──────────────────────────────────────────────────────────────────────────────────────────
POLL_US = 50 * MS
SHORTEST_PAUSE_US = MS
FRONT = 200
"""Tasks start in order, so each poll reads this many of the first unfinished ones."""
SWEEP = 1000
"""Each poll also reads this many of the others, in turn."""


class Deadline:
    """Paces the polls of one wait. Unlike Celery's own loop, it also counts the time that the polls take."""

    def __init__(self, clock: Clock, timeout: float | None, interval: float | None) -> None:
        self._clock = clock
        self._began_at = clock.steady()
        has_limit = timeout is not None and (timeout != 0 or not ZERO_MEANS_NO_TIMEOUT)
        self.at = self._began_at + round((timeout or 0) * SECOND) if has_limit else FAR_FUTURE
        self._longest_pause_us = min(POLL_US, round(interval * SECOND)) if interval else POLL_US

    def check(self) -> None:
        """Raise Celery's TimeoutError if the time is over."""
        if self._clock.steady() >= self.at:
            raise exceptions.TimeoutError("The operation timed out.")

    def pause(self) -> None:
        """Sleep until the next poll, at first for a quarter of the time waited. Raises Celery's TimeoutError."""
        self.check()
        now = self._clock.steady()
        wanted_us = max(SHORTEST_PAUSE_US, (now - self._began_at) // 4)
        pause(max(0, min(wanted_us, self._longest_pause_us, self.at - now)))

    @property
    def left_seconds(self) -> float | None:
        """The timeout for a further wait."""
        return None if self.at == FAR_FUTURE else max(1, self.at - self._clock.steady()) / SECOND


class ResultPoller:
    """Finds the ends of many tasks, in whatever order they come, with one statement for each poll."""

    def __init__(self, backend: Any, results: Iterable[Any], on_message: Callable[[Meta], object] | None) -> None:
        self._backend = backend
        self._on_message = on_message
        self._unfinished: OrderedDict[str, dict[int, Any]] = OrderedDict()
        """The results that wait for each key, by their `id()`: its own, and those of later steps in its chain."""
        for result in results:
            for step in _chain_of(result, backend):
                self._unfinished.setdefault(backend.key_of(step.id), {})[id(result)] = result
        self._sweep = deque(islice(self._unfinished, FRONT, None))
        self._unread = len(self._sweep)
        self._reported: dict[str, int] = {}
        """The hash of the last stored state that was decoded, for each task that has one and has not ended."""

    def poll_until_done(
        self, deadline: Deadline, on_interval: Callable[[], object] | None
    ) -> Iterator[tuple[Any, Meta]]:
        """Yield each result with its final state. Raises Celery's TimeoutError, but not before it has read every task."""
        while self._unfinished:
            before = len(self._unfinished)
            yield from self._poll()
            is_behind = self._unread > 0 or before - len(self._unfinished) >= FRONT
            if self._unfinished and not is_behind:
                if on_interval:
                    on_interval()
                deadline.pause()

    def _poll(self) -> Iterator[tuple[Any, Meta]]:
        swept = [self._sweep.popleft() for _ in range(min(SWEEP, len(self._sweep)))]
        self._unread -= len(swept)
        keys = [*dict.fromkeys([*islice(self._unfinished, FRONT), *filter(self._unfinished.__contains__, swept)])]
        stored = self._backend.read_stored(keys)
        for key in filter(stored.__contains__, keys):
            if key in self._unfinished and self._reported.get(key) != hash(stored[key]):
                yield from self._on_change(key, stored[key])
        self._sweep.extend(filter(self._unfinished.__contains__, swept))

    def _on_change(self, key: str, stored: bytes) -> Iterator[tuple[Any, Meta]]:
        meta = self._backend.decode_result(stored)
        waiting = [*self._unfinished[key].values()]
        own = [each for each in waiting if self._backend.key_of(each.id) == key]
        if own and self._on_message:
            self._on_message(meta)
        if meta["status"] not in states.READY_STATES:
            self._reported[key] = hash(stored)
            return
        del self._unfinished[key]
        self._reported.pop(key, None)
        for result in own:
            set_outcome(result, dict(meta))
        # Celery passes a failure on to the later steps of a chain, but not a revoke.
        for result in waiting if meta["status"] == states.REVOKED else own:
            self._stop_waiting_for(result)
            yield result, known_outcome(result) or meta

    def _stop_waiting_for(self, result: Any) -> None:
        for step in _chain_of(result, self._backend):
            key = self._backend.key_of(step.id)
            if (waiting := self._unfinished.get(key)) is not None:
                waiting.pop(id(result), None)
                if not waiting:
                    del self._unfinished[key]


def read_outcomes(backend: Any, results: Sequence[Any]) -> None:
    """Give each of these results its final state, if it has one."""
    for start in range(0, len(results), SWEEP):
        keyed = [(backend.key_of(each.id), each) for each in results[start : start + SWEEP]]
        stored = backend.read_stored([key for key, _ in keyed])
        for key, result in keyed:
            if key in stored:
                set_outcome(result, backend.decode_result(stored[key]))


def _chain_of(result: Any, backend: Any) -> Iterator[Any]:
    """Yield a result, and the single tasks that come before it in its chain."""
    while backend.stores(result):
        yield result
        result = result.parent
