"""List the findings that are known, and that neither lose nor repeat work. A search counts them, but does not fail."""

import re

ACCEPTED: dict[str, str] = {}
"""Patterns for kinds of finding, each with the reason why it is acceptable."""


def is_accepted(kind: str) -> bool:
    return any(re.fullmatch(pattern, kind) for pattern in ACCEPTED)
