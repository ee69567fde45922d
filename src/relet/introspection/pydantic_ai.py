"""Find out which agent run of pydantic-ai is calling the current code."""

from __future__ import annotations

PYDANTIC_AI_NAMES = ("pydantic_ai._run_context:get_current_run_context",)
"""The names that this module uses. A caller must first check them with an `Integration`."""


def calling_run_id() -> str | None:
    """Return the id of the innermost agent run, whatever its capabilities are. Return None outside any run."""
    from pydantic_ai._run_context import get_current_run_context

    run = get_current_run_context()
    return None if run is None else run.run_id
