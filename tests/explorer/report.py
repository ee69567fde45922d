"""Collect what a program did and what went wrong, and print both."""

from collections import Counter
from textwrap import fill

from tests.explorer.accepted import is_accepted
from tests.explorer.program import Program, as_json


class Report:
    """The result of running one program."""

    def __init__(self) -> None:
        self.program: Program = []
        self.trace: list[tuple[str, list[str]]] = []
        """Each operation that got to run, with its statements until the next one did."""
        self.places: dict[int, list[str]] = {}
        """The places at which each operation could have been paused, by its position."""
        self.findings: dict[str, str] = {}
        """The details by the kind of finding. A kind names no job, so that it stays the same in a shorter program."""
        self.totals: Counter[str] = Counter()

    def log(self, subject: str, text: str) -> None:
        if not self.trace or self.trace[-1][0] != subject:
            self.trace.append((subject, []))
        self.trace[-1][1].append(text)

    def add_finding(self, kind: str, detail: object = "") -> None:
        self.findings.setdefault(kind, str(detail))

    @property
    def failures(self) -> list[str]:
        """The kinds of the findings that are not accepted."""
        return [kind for kind in self.findings if not is_accepted(kind)]

    def __str__(self) -> str:
        trace = [
            fill(f"{subject:15} {' '.join(texts)}", 160, subsequent_indent=" " * 16) for subject, texts in self.trace
        ]
        findings = [f"* {kind}  {detail}" for kind, detail in self.findings.items()]
        return "\n".join([as_json(self.program), *trace, "", *findings])
