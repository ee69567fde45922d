"""Learn of a coroutine that is dropped without having been awaited, in the thread and the context that drop it."""

from __future__ import annotations

import gc
import warnings
from collections.abc import Callable
from types import CodeType, CoroutineType
from typing import Any


def watch_dropped_coroutines(on_drop: Callable[[CodeType], None]) -> None:
    """Call `on_drop` with the code of each such coroutine, before Python warns of it as usual.

    A coroutine that the garbage collector finds is left out, because it may belong to any earlier code. The interpreter
    looks up the replaced function for each coroutine, whereas a filter may hide the warning itself.
    """
    module: Any = warnings
    warn = module._warn_unawaited_coroutine
    is_collecting = False

    def note_phase(phase: str, _details: object) -> None:
        nonlocal is_collecting
        is_collecting = phase == "start"

    def report(coroutine: CoroutineType[Any, Any, Any]) -> None:
        if not is_collecting:
            on_drop(coroutine.cr_code)
        warn(coroutine)

    gc.callbacks.append(note_phase)
    module._warn_unawaited_coroutine = report
