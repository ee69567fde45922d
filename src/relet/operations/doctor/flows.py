"""Check the saved steps of flows for `relet doctor`. These checks are too slow to run for `relet status`."""

from __future__ import annotations

from collections import Counter
from graphlib import CycleError, TopologicalSorter

from relet.formats.ids import id_text
from relet.job.state import State
from relet.job.steps import StepKind, StepRow, StepState, awaited_key_holder
from relet.operations.doctor.findings import DoctorInput, Findings, bad, ok, warning
from relet.records.formatting import plural
from relet.store.port.flows import FlowFilter, FlowRow

MAX_FLOWS_CHECKED = 500

Flows = dict[FlowRow, list[StepRow]]


def check_flows(context: DoctorInput) -> Findings:
    """Check whether the newest flows (durable workflows) that are unfinished or have failed are able to finish.

    Report any flow that will need a task which no worker has. Also report flows that wait for each other in a deadlock.
    Only an earlier release of Relet can have created such a deadlock.
    """
    insights = context.insights
    flows = {
        flow: [row for row in insights.steps(flow.job_id) if row.round == flow.round]
        for flow in insights.flows(FlowFilter(limit=MAX_FLOWS_CHECKED))
    }
    known = {task for worker in context.snapshot.workers if worker.live for task in worker.tasks}
    problems = [*_check_deadlock(flows), *(_check_unknown_tasks(flows, known) if known else ())]
    yield from problems
    if flows and not problems:
        yield ok("flows", f"none of the newest {len(flows):,} is deadlocked or needs an unknown task")


def _check_unknown_tasks(flows: Flows, known: set[str]) -> Findings:
    missing = Counter(
        task
        for flow, rows in flows.items()
        if flow.undo_state is not State.SUCCEEDED
        for task in {flow.task, *[row.undo for row in rows if row.undo]} - known
    )
    for task, count in missing.most_common(5):
        message = f"no live worker knows the task {task}, needed by {plural(count, 'flow')}"
        yield warning("flows", message, "declare it under this name again; before a deploy, run: relet flows check")


def _check_deadlock(flows: Flows) -> Findings:
    awaited = {
        id_text(flow.job_id): [job for row in rows for job in _awaited_jobs(row)]
        for flow, rows in flows.items()
        if not flow.state.ended
    }
    try:
        TopologicalSorter(awaited).prepare()
    except CycleError as error:
        cycle = error.args[1][::-1]
        message = f"a deadlock over a unique key: {' waits for '.join(cycle)}"
        yield bad("flows", message, f"relet jobs cancel {cycle[0]}")


def _awaited_jobs(row: StepRow) -> list[str]:
    """Return the ids of the jobs that a step of a flow is waiting for.

    Normally the step waits for the child job that it enqueued. If the child could not be enqueued because another job
    has the same unique key, the step waits for that job instead. Its id is then parsed from the step's error text.
    """
    if row.kind is not StepKind.RUN or row.state is not StepState.OPEN:
        return []
    awaited = row.child_id or awaited_key_holder(row.error)
    return [id_text(awaited)] if awaited else []
