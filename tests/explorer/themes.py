"""Choose the few features, keys and actions that one random program uses.

A race needs several operations to meet on one row, so narrow programs find far more than those that mix everything. A
theme is a list of features, joined by "+".
"""

from random import Random
from typing import Any, NamedTuple

from tests.explorer.program import TransactionKind
from tests.explorer.tasks import ATOMIC_TASKS


class Feature(NamedTuple):
    """What a feature adds to a program, apart from the options that `calls.py` draws for it."""

    actions: tuple[str, ...] = ()
    tasks: tuple[str, ...] = ()
    first_action: str | None = None
    """An action with which some programs begin."""


BUSY_KEYS: dict[str, dict[str, Any]] = {
    "rerun": {"rerun": True},
    "debounce": {"debounce": "5m"},
    "replace": {"on_conflict": "replace", "rerun": True},
    "supersede": {"on_conflict": "supersede", "rerun": True},
}
"""The features in which all calls have the same unique key, with these options."""
FEATURES = {
    **dict.fromkeys(BUSY_KEYS, Feature()),
    "duplicates": Feature(),  # Some calls on a busy key have no such option.
    "unique": Feature(),
    "order": Feature(("skip line", "retry line", "release line")),
    "after": Feature(("restore", "retry all")),
    "batch": Feature(("restore", "retry all")),
    "limits": Feature(
        ("raise limit", "lower limit", "pause limit", "pause key", "resume limit", "limit queue"),
        ("limited", "limited_twice"),
        "limit queue",
    ),
    "rates": Feature(
        ("lower rate", "pause rate", "resume rate", "rate queue"), ("rated", "rated_and_limited"), "rate queue"
    ),
    "fair": Feature(("share", "hold customer", "throttle customer", "resume customer")),
    "expiry": Feature(),
    "chunks": Feature(tasks=("chunked",)),
    "bulk": Feature(
        ("bulk cancel", "bulk snooze", "bulk prioritize", "bulk retry", "bulk delete", "again", "resolve dead")
    ),
    "flows": Feature(("undo", "cancel", "keep steps")),
    "handlers": Feature(("retry", "retry", "cancel", "retry all"), ("handled",)),
    "trees": Feature(("cancel", "cancel", "cancel in transaction", "retry", "undo")),
    "mailbox": Feature(),
    "schedule": Feature(("pause schedule", "resume schedule")),
    "outbox": Feature(("drain", "delete")),
    "receipts": Feature(("release", "retry"), ATOMIC_TASKS),
    "checkpoints": Feature(("release", "retry"), ("checkpointed", "checkpointed", "transactional")),
}
THEMES = (
    *("rerun", "debounce", "replace", "replace+after", "rerun+duplicates"),
    *("unique", "unique+after", "unique+batch", "unique+limits", "unique+order+fair"),
    *("order", "limits", "after+batch", "order+after+limits", "bulk+unique+after", "chunks+fair+expiry"),
    *("flows", "flows+unique+order", "mailbox", "schedule"),
    *("outbox+order", "outbox+after+batch", "outbox+unique", "outbox+mailbox"),
    *("receipts", "receipts+unique", "checkpoints", "checkpoints+unique", "checkpoints+order+after"),
    *("rates", "rates+unique", "rates+order+expiry"),
    *("trees", "trees+supersede", "trees+handlers+supersede", "trees+unique+order"),
    *("supersede", "supersede+after", "supersede+flows", "outbox+supersede"),
    *("handlers", "handlers+unique+after", "handlers+supersede", "handlers+supersede+flows"),
)

COMMON_ACTIONS = (
    *("cancel", "cancel", "retry", "retry", "delete dead", "delete", "snooze", "hurry", "prioritize", "release"),
    *("cancel all", "purge", "pause", "resume"),
)
_KEEPING = ({}, {"on_conflict": "raise"})
_CHANGING = ({"on_conflict": "replace"}, *BUSY_KEYS.values())


class Style:
    """The part of a theme that one program uses."""

    def __init__(self, theme: str, rng: Random) -> None:
        self._names = theme.split("+")
        features = [FEATURES[name] for name in self._names]
        is_busy = self.has(*BUSY_KEYS) and not self.has("handlers")
        tasks = [task for feature in features for task in feature.tasks] or ["plain"]
        actions = [*COMMON_ACTIONS, *(action for feature in features for action in feature.actions * 2)]
        self.tasks = rng.choices(tasks, k=rng.choice((1, 2)))
        self.actions = rng.sample(actions, rng.choice((0, 1) if is_busy else (0, 2, 3, 4)))
        self.first_actions = [each.first_action for each in features if each.first_action and rng.random() < 0.3]
        self.keys = "a" if self.has(*BUSY_KEYS) else rng.choice(("a", "a", "ab"))
        self.conflicts = self._draw_conflicts(rng)
        self.transactions = self._draw_transactions(rng)
        self.failure_chance = rng.choice((0, 0, 0, 0.3) if is_busy else (0, 0.2, 0.5))
        if self.has("handlers"):
            self.failure_chance += 0.3
        self.loses_workers = rng.random() < (0.8 if self.has("receipts", "checkpoints") else 0.15)
        self.prunes = rng.random() < 0.15
        self.after_message = ("continue", rng.choice(("continue", "return", "return", "again")))

    def has(self, *features: str) -> bool:
        return any(name in self._names for name in features)

    def _draw_conflicts(self, rng: Random) -> list[dict[str, Any]]:
        if busy := [options for name, options in BUSY_KEYS.items() if self.has(name)]:
            return [*busy, {}] if self.has("duplicates") else busy
        # A job with an order key cannot change another job.
        return rng.sample(_KEEPING if self.has("order") else _KEEPING + 2 * _CHANGING, rng.choice((1, 1, 2)))

    def _draw_transactions(self, rng: Random) -> tuple[TransactionKind | None, ...]:
        usual = (None, "read_committed", "read_committed")
        if self.has("outbox"):
            return rng.choice((("outbox",), ("outbox", "outbox", None), ("outbox", "outbox", "app")))
        if self.has(*BUSY_KEYS):
            return rng.choice(((None,), usual, usual, (None, "read_committed", "app")))
        return rng.choice(((None,), usual, usual, usual, (None, "app"), (None, "repeatable_read")))
