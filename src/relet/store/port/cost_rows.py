"""What people ask of costs, and what they see."""

from collections.abc import Collection
from typing import NamedTuple

import msgspec

from relet.job.budget import BudgetRule, Use


class CostFilter(msgspec.Struct, frozen=True):
    """Which sums: all given conditions hold; an empty name is none."""

    step_us: int
    """Of hours, or of days."""
    since: int
    until: int
    """Of steps that begin before it."""
    by: Collection[str] = ()
    """What each sum is of: at, queue, task, model, tenant, kind. What is not named is added up."""
    queue: str = ""
    task: str = ""
    model: str = ""
    tenant: str = ""
    limit: int = 10_000


class CostRow(msgspec.Struct, frozen=True):
    """A sum. Names that were not asked for are empty, and `at` is 0."""

    at: int
    queue: str
    task: str
    model: str
    tenant: str
    kind: str
    unit: str
    total: int
    """In steps of 10^-12."""


class BudgetRow(msgspec.Struct, frozen=True):
    """A budget."""

    name: str
    rule: BudgetRule
    origin: str
    """ "code" or "person"."""
    changed_by: str
    changed_at: int


class UseRow(msgspec.Struct, frozen=True):
    """What is used of a budget, for one key."""

    key: str
    use: Use


class BudgetNews(NamedTuple):
    """Somebody is to be warned that a budget is nearly used up, or told that it is."""

    name: str
    key: str
    rule: BudgetRule
    use: Use
