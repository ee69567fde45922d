"""The severities of problems."""

from typing import Literal

Severity = Literal["critical", "warning", "info"]
"""How urgent a problem is.

"critical" means that work has stopped, "warning" that some work is failing or held up, and "info" that an operator
should know about something that is not urgent.
"""

RANKS: dict[Severity, int] = {"critical": 0, "warning": 1, "info": 2}
"""The sort key that puts the most serious problem first."""
