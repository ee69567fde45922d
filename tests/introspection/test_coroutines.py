"""Check what Relet assumes about the way in which Python reports a coroutine that was never awaited."""

import gc
import warnings

import pytest

from relet.introspection.coroutines import watch_dropped_coroutines


async def send() -> None: ...


def test_dropped_coroutine_is_reported_at_once_and_still_warned_of(monkeypatch):
    monkeypatch.setattr(warnings, "_warn_unawaited_coroutine", warnings._warn_unawaited_coroutine)
    dropped = []
    watch_dropped_coroutines(dropped.append)
    try:
        with pytest.warns(RuntimeWarning, match="never awaited"):
            send()
        assert dropped == [send.__code__]
    finally:
        gc.callbacks.pop()
