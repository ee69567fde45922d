"""What ties jobs to each other, as people and children see it."""

from typing import NamedTuple

import msgspec


class EdgeRow(NamedTuple):
    """That one job comes after another, or after a batch."""

    child_id: bytes
    parent_id: bytes
    need: str
    """success, end or failure: how the parent must end."""
    hold: bool
    """If the parent is dead, the child waits for its retry."""
    outcome: str | None
    """How the parent ended, as far as the child is concerned; None: it has not."""
    name: str | None
    """The task of the other one, or the batch's label; None: it is forgotten."""
    is_batch: bool
    """Whether the other one is a batch."""
    state: str | None
    """Where the other one stands; of a batch: open, succeeded or failed."""


class ParentRow(msgspec.Struct, frozen=True):
    """What a parent left to its child."""

    parent_id: bytes
    outcome: str | None
    task: str | None
    """None: it is a batch, or forgotten."""
    result: str | None
    state: str | None
    """succeeded or cancelled; None: dead, forgotten, or a batch."""


class BatchRow(NamedTuple):
    """A batch with its counts: `total` is the sum of the other four."""

    id: bytes
    label: str
    total: int
    open: int
    succeeded: int
    dead: int
    cancelled: int
    created_at: int
    ended_at: int | None
