"""`relet flows check`: test whether unfinished flows can resume under the current code, without changing anything."""

from __future__ import annotations

import re
from argparse import Namespace
from collections import Counter, defaultdict
from collections.abc import Container, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING
from uuid import UUID

from relet.cli.exits import Exit
from relet.cli.host import CommandHost
from relet.cli.output import Output
from relet.cli.target import load_app_or_empty, open_target_store
from relet.errors import UsageError
from relet.formats.suggest import find_task
from relet.records.flows import FlowCheck
from relet.records.formatting import plural
from relet.records.output import safe_text
from relet.rules.why.words import listed

if TYPE_CHECKING:
    from relet.app import App
    from relet.work.flows.check import FlowCheckResult

PROGRESS_EVERY = 1_000
_VARIABLE_PARTS = re.compile(r"\[.*?\]|:\S+|\d+")
"""Matches step keys, ids in event names, and numbers in the messages of `relet flows check`.

These parts differ from flow to flow, so they are ignored when similar messages are grouped.
"""


def run(_host: CommandHost, args: Namespace, out: Output) -> int:
    from relet.work.flows.check import check

    app = load_app_or_empty(args, out)
    if not app.tasks:
        raise UsageError("The check runs your code, but no App with tasks was found. Specify it with -A module.")
    # Open the store first, so that a mistyped SQLite path is an error instead of a new, empty store.
    with open_target_store(app.settings, out), app:
        task = find_task(app.tasks, args.task).name if args.task else ""
        checks = [*_to_records(check(app, task), out)]
    failed = sum(not flow.ok for flow in checks)
    versions = _count_versions(app, checks, task)
    if out.form == "text":
        out.record(checks, lambda: [*_summary_lines(checks, versions), *_version_lines(versions)])
    else:
        out.records("flows", checks, (), ok=not failed, versions=versions)
    out.info(f"checked {plural(len(checks), 'flow')}, {failed:,} with problems; nothing was changed")
    return Exit.UNHEALTHY if failed else Exit.OK


def _to_records(checked: Iterable[FlowCheckResult], out: Output) -> Iterator[FlowCheck]:
    for n, result in enumerate(checked, 1):
        if n % PROGRESS_EVERY == 0:
            out.info(f"{n:,} flows so far")
        yield FlowCheck(
            UUID(bytes=result.job_id),
            result.task,
            result.ok,
            result.goes_on,
            result.waits,
            result.unasked,
            result.inserted,
            result.unknown,
            result.error,
            result.stranded,
            result.replaced,
            result.unfit,
            result.reordered,
            result.version,
            result.is_newer,
        )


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
    for (ok, task, version, _), flows in sorted(groups.items()):
        count = plural(len(flows), "flow") + (f" of version {version}" if task in versioned_tasks else "")
        yield safe_text(f"{'ok' if ok else 'PROBLEM':<8} {task}: {count}, such as {flows[0].id}")
        yield from (safe_text(f"{'':<9}{line}") for line in _findings(flows[0]) or ["would finish"])
        if flows[0].stranded:
            yield f"{'':<9}stays asleep after the deploy, until you run: relet jobs snooze {flows[0].id} --due now"


def _findings(flow: FlowCheck) -> list[str]:
    if flow.is_newer:
        return [f"would wait until version {flow.version} is deployed again, because this code is older"]
    details = {
        "would fail": flow.error,
        "needs tasks that this code lacks": listed(flow.unknown_tasks),
        "recorded, but no longer called": listed(flow.unused),
        "would run although later steps are done": listed(flow.inserted),
        "would repeat under another name or key": listed(flow.replaced),
        "has results that no longer fit": listed(flow.unfit),
        "would receive results in another order": listed(flow.reordered),
        "waits for what this code does not reach": listed(flow.stranded),
        "continues at": listed(flow.next_steps),
        "keeps waiting for": listed(flow.waits),
    }
    return [f"{label}: {detail}" for label, detail in details.items() if detail]
