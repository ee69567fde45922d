"""Draw random calls in the style of a program."""

from collections.abc import Iterator, Sequence
from random import Random
from typing import Any

from tests.explorer.program import Call
from tests.explorer.tasks import PIECES, PIPELINES, SAGAS
from tests.explorer.themes import BUSY_KEYS, Style


class CallSource:
    """Draws the calls of one program."""

    def __init__(self, style: Style, rng: Random, numbers: Iterator[int]) -> None:
        self._style = style
        self._rng = rng
        self._numbers = numbers

    def draw(self, parents: Sequence[str]) -> Call:
        """Draw a producer's call, which may depend on some of `parents`."""
        rng = self._rng
        call = self._draw_bare(flow_chance=0.8)
        call.options = self._draw_options(call)
        if call.task in PIPELINES:
            call.children = self._draw_tree(call)
        elif call.task in SAGAS or call.task in PIECES:
            call.children = tuple(self._draw_child(call) for _ in range(rng.choice((0, 1, 2))))
        if parents and self._sometimes(0.5, "after"):
            call.after = tuple(rng.sample(parents, min(len(parents), rng.choice((1, 1, 2)))))
            call.options["on_dep_failure"] = rng.choice(("skip", "skip", "run", "hold"))
        return call

    def _sometimes(self, chance: float, *features: str) -> bool:
        return self._style.has(*features) and self._rng.random() < chance

    def _draw_bare(self, flow_chance: float) -> Call:
        rng = self._rng
        call = Call(f"j{next(self._numbers)}", rng.choice(self._style.tasks), rng.choice(("ann", "ann", "bob")))
        if self._sometimes(flow_chance, "flows"):
            call.task = "impatient" if rng.random() < 0.15 else SAGAS[self._style.has("handlers")]
            call.waits_with = rng.choice((None, "wait_for", "first"))
        if self._sometimes(flow_chance, "trees"):
            call.task = PIPELINES[self._style.has("handlers")]
        if rng.random() < self._style.failure_chance:
            call.first_run = rng.choice(("reject", "reject", "fail"))
        return call

    def _draw_tree(self, parent: Call) -> tuple[Call, ...]:
        children = tuple(self._draw_child(parent) for _ in range(self._rng.choice((1, 2))))
        for child in children:
            if child.task in PIPELINES:
                child.children = self._draw_tree(child)
        return children

    def _draw_child(self, parent: Call) -> Call:
        call = self._draw_bare(flow_chance=0.2)
        if self._sometimes(0.3, "unique"):
            call.options["unique"] = self._rng.choice(self._style.keys)
            if parent.task in PIECES and (conflict := self._rng.choice(self._style.conflicts)) in BUSY_KEYS.values():
                call.options |= conflict
        if self._sometimes(0.75, "order"):
            call.options["order"] = "children"
        return call

    def _draw_options(self, call: Call) -> dict[str, Any]:
        rng = self._rng
        options: dict[str, Any] = {}
        if self._style.has(*BUSY_KEYS) or self._sometimes(0.85, "unique"):
            options |= {"unique": rng.choice(self._style.keys), **rng.choice(self._style.conflicts)}
        if options.get("on_conflict") == "replace" and call.task in (*SAGAS, *PIPELINES, "impatient"):
            options["rerun"] = True
        if self._sometimes(0.75, "order"):
            options |= {"order": rng.choice(self._style.keys), **rng.choice(({}, {"order_on_dead": "continue"}))}
        if self._sometimes(0.7, "fair"):
            options["fair_by"] = call.customer
        if self._sometimes(0.4, "expiry"):
            options[rng.choice(("expires", "deadline"))] = "7m"
        if rng.random() < 0.05:
            options["priority"] = "high"
        if not self._style.has("schedule"):
            if rng.random() < 0.08:
                options["delay"] = "5m"
            if rng.random() < 0.05:
                options["idempotency_key"] = "once"
        return options
