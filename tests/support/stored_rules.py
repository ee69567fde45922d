"""Read a recurrence rule as the store does, inside the definition of a schedule."""

import msgspec

from relet.rules.schedules.recurrence import Recurrence
from relet.store.schedules.reading import definition_of


def read_rule(text: str) -> Recurrence:
    rule = definition_of(f'{{"name":"a","kind":"routine","mode":"scheduled","task":"a","rule":{text}}}').rule
    assert rule is not None
    return rule


def stored_and_read(rule: Recurrence) -> Recurrence:
    return read_rule(msgspec.json.encode(rule).decode())
