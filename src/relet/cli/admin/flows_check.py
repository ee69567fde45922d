"""`relet flows check`: test whether unfinished flows can resume under the current code, without changing anything.

A deploy runs the same check, which stops it only while that can still prevent harm.
"""

from __future__ import annotations

import re
from argparse import Namespace
from collections import Counter, defaultdict
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, NamedTuple

from relet.cli.exits import Exit
from relet.cli.host import CommandHost
from relet.cli.output import Output
from relet.cli.parser import Parser
from relet.cli.target import load_app_or_empty, open_target_store
from relet.errors import UsageError
from relet.formats.suggest import find_task
from relet.job.flow_changes import KEEP_OLD_CODE
from relet.records.flows import SILENCE_ADVICE, FlowCheck, FlowMistake, StepChange
from relet.records.formatting import plural
from relet.records.record import safe_text
from relet.rules.why.words import listed

if TYPE_CHECKING:
    from relet.app import App

PROGRESS_EVERY = 1_000
_VARIABLE_PARTS = re.compile(r"\[.*?\]|:\S+|[0-9a-f-]{36}|\d+")
"""Matches the keys, ids and numbers that differ from flow to flow. `check` ignores them when it groups its messages."""


def configure(parser: Parser) -> None:
    parser.set_store_handler(run)
    parser.add_argument("--task", help="only flows of this task")
    parser.add_argument(
        "--deploy",
        action="store_true",
        help="exit with status 6 only if a deploy should stop and keep the running workers",
    )


class Findings(NamedTuple):
    """What the check has found in the source and in the unfinished flows."""

    mistakes: list[FlowMistake]
    flows: list[FlowCheck]

    @property
    def ok(self) -> bool:
        return all(flow.ok for flow in self.flows) and not any(mistake.holds_flow for mistake in self.mistakes)

    @property
    def stop_deploy(self) -> bool:
        """Whether this code should not replace the running workers.

        A flow of a higher version shows a rollback, which nothing may delay. A dead flow runs only if it is retried, and a
        flow whose task is unknown may belong to another app.
        """
        running = [flow for flow in self.flows if not (flow.is_dead or flow.task in flow.unknown_tasks)]
        return not (any(flow.is_newer for flow in self.flows) or self._replace(flows=running).ok)


def run(_host: CommandHost, args: Namespace, out: Output) -> int:
    app = load_app_or_empty(args, out)
    if args.deploy and not any(task._spec.flow for task in app.tasks.values()):
        out.info("there are no flows to check" if app.tasks else "no App with tasks was found, so no flow was checked")
        return Exit.OK
    if not app.tasks:
        raise UsageError("The check runs your code, but no App with tasks was found. Specify it with -A module.")
    app.settings = app.settings.override({"copy_name": ""})  # The check only reads, so a fresh copy will do.
    task = find_task(app.tasks, args.task).name if args.task else ""
    # The mistakes come first, because they can be shown even if the store has not been migrated yet.
    mistakes = report_mistakes(app, task, out)
    # Open the store before the app, so that a mistyped SQLite path is an error instead of a new, empty store.
    with open_target_store(app.settings, out) as store, app:
        findings = report_flows(app, task, mistakes, out)
        has_workers = any(session.live and not session.sends_only for session in store.insights.sessions())
    if args.deploy and not (findings.ok or (findings.stop_deploy and has_workers)):
        why = "no worker is running that it could keep" if findings.stop_deploy else "it would protect no flow"
        out.info(f"the deploy is not stopped, because {why}")
        return Exit.OK
    return Exit.OK if findings.ok else Exit.UNHEALTHY


def report_mistakes(app: App, task: str, out: Output) -> list[FlowMistake]:
    """Read the source of one flow, or of all if `task` is empty. Print the mistakes, and return them."""
    from relet.work.flows.source_check.report import find_mistakes

    mistakes = find_mistakes(each for name, each in app.tasks.items() if task in ("", name))
    for line in _mistake_lines(mistakes):
        if out.form == "text":
            out.line(line)
        elif out.form == "jsonl":  # Scripts expect each line of stdout to be a checked flow.
            out.info(line)
    return mistakes


def report_flows(app: App, task: str, mistakes: list[FlowMistake], out: Output) -> Findings:
    """Replay the unfinished flows, and print the results. Raises StoreError."""
    from relet.work.flows.check import check

    checks = [*_with_progress(check(app, task), out)]
    findings = Findings(mistakes, checks)
    failed = sum(not flow.ok for flow in checks)
    errors = sum(mistake.holds_flow for mistake in mistakes)
    versions = _count_versions(app, checks, task)
    if out.form == "text":
        out.record(checks, lambda: [*_summary_lines(checks, versions), *_version_lines(versions)])
    else:
        out.records("flows", checks, (), ok=findings.ok, versions=versions, mistakes=mistakes)
    counts = [plural(count, noun) for noun, count in (("error", errors), ("warning", len(mistakes) - errors)) if count]
    warnings = f"; {' and '.join(counts)} about the code" if counts else ""
    out.info(f"checked {plural(len(checks), 'flow')}, {failed:,} with problems{warnings}; nothing was changed")
    if failed:
        out.info("each kind of edit is explained in docs/how-to/change-flows.md")
    if undone := sum(bool(flow.undone) for flow in checks):
        out.info(f"{plural(undone, 'flow')} would be undone")
    if timed_out := sum(bool(flow.timed_out) for flow in checks):
        out.info(f"the time to wait has run out for {plural(timed_out, 'flow')}; to allow more: relet flows extend 2d")
    return findings


def problem_lines(app: App) -> list[str]:
    """Replay the unfinished flows, and describe those that have a problem. Raises StoreError."""
    from relet.work.flows.check import check

    return [*_summary_lines((result for result in check(app) if not result.ok), ())]


def _mistake_lines(mistakes: Sequence[FlowMistake]) -> Iterator[str]:
    yield from (safe_text(f"{'ERROR' if mistake.holds_flow else 'warning':<8} {mistake}") for mistake in mistakes)
    if any(mistake.holds_flow for mistake in mistakes):
        yield f"{'':<9}A flow with an error would be held before its first step."
    if mistakes:
        yield f"{'':<9}{SILENCE_ADVICE}"


def _with_progress(checked: Iterable[FlowCheck], out: Output) -> Iterator[FlowCheck]:
    for n, result in enumerate(checked, 1):
        if n % PROGRESS_EVERY == 0:
            out.info(f"{n:,} flows so far")
        yield result


def _count_versions(app: App, checks: Iterable[FlowCheck], only_task: str) -> dict[str, dict[int, int]]:
    """Return the number of unfinished flows by task and version, for the tasks that have had several versions."""
    counts = {
        name: Counter({task._spec.version: 0})
        for name, task in app.tasks.items()
        if task._spec.flow == "flow" and only_task in ("", name)
    }
    for flow in checks:
        counts.setdefault(flow.task, Counter())[flow.version] += 1
    return {task: dict(sorted(flows.items())) for task, flows in sorted(counts.items()) if max(flows) > 1}


def _version_lines(versions: Mapping[str, Mapping[int, int]]) -> Iterator[str]:
    for task, counts in versions.items():
        parts = [f"{plural(count, 'flow')} of version {version}" for version, count in counts.items()]
        if (oldest := min(counts)) > 1:
            parts.insert(0, f"none before version {oldest}")
        yield safe_text(f"{'versions':<8} {task}: {', '.join(parts)}")


def _summary_lines(checks: Iterable[FlowCheck], versioned_tasks: Container[str]) -> Iterator[str]:
    """Group flows with similar results, and describe one example of each group."""
    groups: dict[tuple[bool, str, int, str], list[FlowCheck]] = defaultdict(list)
    for flow in checks:
        groups[flow.ok, flow.task, flow.version, _VARIABLE_PARTS.sub("", " ".join(_findings(flow)))].append(flow)
    for (ok, task, version, _), similar in sorted(groups.items()):
        count = plural(len(similar), "flow") + (f" of version {version}" if task in versioned_tasks else "")
        yield safe_text(f"{'ok' if ok else 'PROBLEM':<8} {task}: {count}, such as {similar[0].id}")
        lines = [*(_findings(similar[0]) or ["would finish"]), *_advice(similar[0])]
        yield from (safe_text(f"{'':<9}{line}") for line in lines)


def _advice(flow: FlowCheck) -> Iterator[str]:
    if flow.held:
        yield flow.remedy
    elif flow.changes or flow.gives_up_early or flow.stranded or flow.replaced or flow.reordered:
        yield KEEP_OLD_CODE
        for change in _distinct(flow.changes):
            yield f"Only if {change.harmless_if}, write this at the top of the flow instead: {change.allow}"
        if flow.stranded:
            yield "If you have renamed the event, keep sending it under its old name too."
            yield f"Only if it may go on without that wait, wake it after the deploy: relet jobs snooze {flow.id} --due now"
    elif flow.error or flow.unfit:
        yield "If a saved value no longer fits, restore its type, and give each new parameter or field a default."


def _distinct(changes: Iterable[StepChange]) -> list[StepChange]:
    """Return one of the changes that differ only in their step's key, as in a loop."""
    return [*{(change.allow, change.harmless_if): change for change in changes}.values()]


def _findings(flow: FlowCheck) -> list[str]:
    if flow.is_newer:
        return [f"would wait until version {flow.version} is deployed again, because this code is older"]
    details = {
        "was not checked": flow.unchecked,
        "would fail": flow.error,
        "would be held": flow.held,
        "has run out of time for": listed(flow.timed_out),
        "would be held, because it would give up before its saved steps"
        if flow.gives_up_early
        else "would give up": flow.gives_up,
        "would be undone": listed(flow.undone),
        "would use the saved steps of renamed functions": listed(flow.renamed),
        "needs tasks that this code lacks": listed(flow.unknown_tasks),
        "would not reach" if flow.gives_up_early or flow.held else "recorded, but no longer called": listed(
            flow.unused
        ),
        "would first run the added steps": listed(flow.added),
        "would repeat under another name or key": listed(flow.replaced),
        "has results that no longer fit": listed(flow.unfit),
        "would receive results in another order": listed(flow.reordered),
        "waits for what this code does not reach": listed(flow.stranded),
        "continues at": listed(flow.next_steps),
        "keeps waiting for": listed(flow.waits),
    }
    changes = [f"disagrees with a saved step: {change.message}" for change in _distinct(flow.changes)]
    return changes + [f"{label}: {detail}" for label, detail in details.items() if detail]
