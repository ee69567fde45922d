"""The page that lists flows, and the panel of a job's page that shows a flow's steps and awaited events.

The panel has a form with which a user sends an awaited event. The form is generated from the JSON Schema of the event's
value, and the submitted form is parsed back into a value. Each input is named `value:WIDGET:FIELD`, where WIDGET is the
kind of input and FIELD is the value's field. If FIELD is empty, the input holds the whole value.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import datetime, tzinfo
from typing import Any, NamedTuple, cast
from uuid import UUID

from msgspec.structs import replace

from relet.codec import parse_json
from relet.errors import PayloadError
from relet.formats.moment import from_at
from relet.formats.redact import redact
from relet.job.state import State
from relet.job.steps import LOG_FIELD, UNDO_SUFFIX
from relet.operations.flows import FlowPage, ListFlows
from relet.operations.jobs import ShownJob
from relet.operations.perform import convert_input
from relet.operations.stored_names import full_task_name
from relet.records.flows import FlowInfo, FlowSteps, JobTree, StepInfo, collapse_fan_outs
from relet.records.formatting import plural, to_epoch_us
from relet.records.jobs import JobInfo, LogEntry
from relet.records.record import Data, Record, RedactedText, Value, decode_object, to_output
from relet.rules.costs.costs import spent_text
from relet.rules.limits.customer import argument
from relet.store.port.page import MAX_PAGE_SIZE
from relet.web.filters import CAP, absolute
from relet.web.pages.job_notes import job_notes, join_streamed
from relet.web.pages.page import Page, PageData, PageRequest, in_range, range_start_at, with_range
from relet.web.pages.timeline import Timeline, TimelineRow, TimelineSpan, related_job_rows, timeline

MAX_STEP_ROWS = 200
MAX_EVENT_FORMS = 10
MAX_CHILD_LOGS = 20
MAX_CHILD_LOG_LINES = 50
STEP_KIND_LABELS = {"run": "job", "wait": "event", "now": "clock"}


class FlowJob(Record, frozen=True):
    """The fields of a flow's job that the list of flows shows."""

    args: Data
    error: RedactedText | None


class StepBar(Record, frozen=True):
    """A flow step, prepared for drawing on the timeline."""

    label: RedactedText
    state: str
    start: datetime
    end: datetime
    link: str = ""
    """The path of the step's child job, or of the flow's child jobs, relative to the dashboard."""
    kind: str = ""
    detail: RedactedText = ""
    result: Value = None
    error: RedactedText = ""
    stack: RedactedText = ""
    child_id: UUID | None = None
    can_skip: bool = False
    undo: str | None = None
    logs: tuple[LogEntry, ...] = ()
    x: float = 0
    width: float = 0


def flow_variables(details: ShownJob) -> PageData:
    """Return the flow-related template variables for a job's page, other than the flow's steps.

    The steps are loaded separately, so the page still renders if loading them fails.
    """
    return {
        "flow": None,
        "flow_is_waiting": any(item.outcome == "wait" for item in details.attempts[-1:]),
        "children": [item for item in details.children if item.name != details.job.task + UNDO_SUFFIX],
    }


def load_steps_panel(request: PageRequest) -> PageData:
    flow_steps: FlowSteps | None = (
        request.read("jobs.steps", id=request.path_params["id"], fan_out_results=False)
        if request.may("jobs.steps")
        else None
    )
    if flow_steps is None or flow_steps.flow is None:
        return {}
    now = from_at(request.call.store.now())
    rows = [
        _step_bar(flow_steps, step, now, STEP_KIND_LABELS.get(step.kind, step.kind))
        for step in collapse_fan_outs(flow_steps.steps)
    ]
    rows = _with_logs(request, flow_steps.flow.id, rows)
    if flow_steps.flow.undo_id and flow_steps.undo_steps:
        undo_rows = [_step_bar(flow_steps, step, now, "undo") for step in flow_steps.undo_steps]
        rows += _with_logs(request, flow_steps.flow.undo_id, undo_rows)
    earlier = [row for row in rows[:-MAX_STEP_ROWS] if row.state != "succeeded"][:MAX_STEP_ROWS]
    jobs, positioned = _place_on_timeline(request, [*earlier, *rows[-MAX_STEP_ROWS:]], to_epoch_us(now))
    waits = {step.name: step for step in flow_steps.flow.open_steps if step.kind == "wait"}
    return {
        "flow": flow_steps.flow,
        "flow_jobs": jobs,
        "flow_rows": positioned,
        "flow_left_out": len(rows) - len(positioned),
        "flow_waits": [(step, fields_of(step.expects)) for step in waits.values()][:MAX_EVENT_FORMS],
        **_retry_choices(request, flow_steps.flow, flow_steps.steps),
    }


def load_tree_panel(request: PageRequest) -> PageData:
    tree: JobTree | None = request.read("jobs.tree", id=request.path_params["id"]) if request.may("jobs.tree") else None
    if tree is None or not tree.tasks:
        return {"tree": None}
    return {"tree": tree, "tree_states": tree.used_states, "tree_cost": spent_text(tree.cost)}


def _with_logs(request: PageRequest, job_id: UUID, rows: Sequence[StepBar]) -> list[StepBar]:
    """Attach log lines to a flow's steps, for display.

    An inline step gets the lines that it wrote to the flow's log. A step that ran as a child job gets the first lines
    of that job's log.
    """
    read_log = request.call.store.insights.logs
    positions = defaultdict[str, list[int]](list)
    for position, row in enumerate(rows):
        positions[row.label].append(position)
    logs = defaultdict[int, list[LogEntry]](list)
    for entry in map(LogEntry.of, read_log(job_id.bytes, (0, -1), MAX_PAGE_SIZE)):
        # A log line names its step by label, but a restarted flow can have several steps with that label.
        # Choose the first of them that ended after the line was written.
        if candidates := positions.get(str(entry.fields.pop(LOG_FIELD, ""))):
            logs[next((n for n in candidates if rows[n].end >= entry.at), candidates[-1])].append(entry)
    children = [(position, row.child_id) for position, row in enumerate(rows) if row.child_id]
    for position, child_id in children[-MAX_CHILD_LOGS:]:
        logs[position] = list(map(LogEntry.of, read_log(child_id.bytes, (0, -1), MAX_CHILD_LOG_LINES)))
    return [replace(row, logs=tuple(join_streamed(logs[position]))) for position, row in enumerate(rows)]


def waits_of_form(form: Mapping[str, Any], request: PageRequest) -> list[StepInfo]:
    """Return the steps that a submitted event form answers, if the user may see them."""
    if not request.may("jobs.steps"):
        return []
    steps: list[StepInfo] = request.read("jobs.steps", id=str(form.get("flow")), fan_out_results=False).steps
    return [
        step
        for step in steps
        if step.kind == "wait" and (step.name, to_output(step.started_at)) == (form.get("event"), form["wait"])
    ]


def earlier_answer(form: Mapping[str, Any], zone: tzinfo, request: PageRequest) -> str:
    """Return a message for a user who answers a waiting flow too late, or "" if the flow is still waiting.

    For example, another user may already have sent the approval that the flow was waiting for. The caller must not send
    a late answer. It would be stored, and the flow would mistake it for the next approval that it needs.
    """
    waits = waits_of_form(form, request)
    if not waits or any(step.state == "waiting" for step in waits):
        return ""
    step = to_output(waits[-1])
    if step["state"] != "succeeded":
        return f"The flow no longer waits for {step['name']}. Your answer changed nothing."
    who = step["detail"].removeprefix("emitted")
    return f"Already {decision_of(step['result'])}{who} at {absolute(step['ended_at'], zone)}. Your answer changed nothing."


def _retry_choices(request: PageRequest, flow: FlowInfo, steps: Sequence[StepInfo]) -> PageData:
    """Return the labels of the steps from which a dead or waiting flow can be retried, and the last from which it cannot.

    Child jobs that were started together appear as one choice, under the first job's label.
    """
    is_dead_or_waiting = flow.state in (State.DEAD, State.SCHEDULED)
    if not is_dead_or_waiting or flow.undo_state not in (None, State.WAITING) or flow.task.endswith(UNDO_SUFFIX):
        return {"flow_retry_steps": [], "flow_kept_step": ""}
    labels: dict[object, str] = {}
    for step in (step for step in steps if step.round == flow.round):
        labels.setdefault(step.batch_id or step.label, step.label)
    resettable = request.call.store.insights.resettable_labels(flow.id.bytes)
    return {
        "flow_retry_steps": [redact(label) for label in labels.values() if label in resettable][-MAX_STEP_ROWS:],
        "flow_kept_step": next((redact(label) for label in reversed(labels.values()) if label not in resettable), ""),
    }


def _step_bar(flow_steps: FlowSteps, step: StepInfo, now: datetime, kind: str) -> StepBar:
    tries = plural(step.failed_tries, "failed try", "failed tries") if step.failed_tries and kind != "event" else ""
    flow_id = flow_steps.flow and flow_steps.flow.id
    return StepBar(
        step.label,
        step.state,
        *flow_steps.span_of(step, now),
        link=f"/jobs/{step.child_id}" if step.child_id else f"/jobs?q=tree%3A{flow_id}" if step.batch_id else "",
        kind=f"{kind} · round {step.round}" if flow_steps.flow and flow_steps.flow.round > 1 else kind,
        detail=" · ".join(filter(None, (step.detail, tries))),
        result=step.result,
        error=step.error,
        stack=step.stack,
        child_id=step.child_id,
        undo=step.undo,
        can_skip=step.kind in ("sleep", "wait") and step.state == "waiting" and step.due_at is not None,
    )


def _place_on_timeline(request: PageRequest, rows: Sequence[StepBar], now: int) -> tuple[Timeline, list[StepBar]]:
    """Return the timeline of a flow's attempts and related jobs, and its steps placed on the same axis."""
    linked = {row.link for row in rows}
    jobs = [
        job_row
        for job_row in related_job_rows(request.call.store.insights, UUID(request.path_params["id"]).bytes)
        if job_row.link not in linked
    ]
    steps = [
        TimelineRow("", "", [TimelineSpan(to_epoch_us(row.start), to_epoch_us(row.end), row.state, "")]) for row in rows
    ]
    combined = timeline([*jobs, *steps], now)
    positions = (bars[0] for _, bars in combined.rows[len(jobs) :])
    positioned = [replace(row, x=x, width=width) for row, (x, width, _, _) in zip(rows, positions, strict=True)]
    return combined._replace(rows=combined.rows[: len(jobs)]), positioned


def _filters(request: PageRequest) -> PageData:
    return {name: request.query[name] for name in ("task", "waiting_for", "finished", "before") if request.param(name)}


def _load_flows(request: PageRequest) -> PageData:
    page: FlowPage = in_range(request, request.read("flows.list", **_filters(request)), "flows", "created_at")
    job_ids = [flow.id.bytes for flow in page.flows] if request.may("jobs.list") else []
    rows = request.call.store.insights.jobs_by_id(job_ids)
    jobs = {job_id: FlowJob(decode_object(row.args), row.error) for job_id, row in rows.items()}
    notes = job_notes(request, map(JobInfo.of, rows.values()))
    return {"flows": [(flow, jobs.get(flow.id.bytes)) for flow in page.flows], "notes": notes, "next": page.next}


def _load_counts(request: PageRequest) -> PageData:
    params = cast("ListFlows", convert_input(_filters(request), ListFlows))
    task = full_task_name(request.call, params.task) if params.task else ""
    return {"counts": request.call.store.insights.count_flows(task, range_start_at(request), CAP)}


PAGES = (
    Page(
        "flows",
        "/flows",
        "Flows",
        "flows.list",
        lambda request: {"filters": with_range(request, _filters(request))},
        {"list": _load_flows, "chips": _load_counts},
        key="f",
        group="Work",
    ),
)


# ── The event form ──


INPUT_PREFIX = "value:"
DECISION_FIELDS = ("", "approved", "approve", "accepted", "accept", "ok")
"""If a flow waits for an event with one of these boolean fields, its form shows Approve and Decline buttons.

The empty name stands for an event whose whole value is a boolean.
"""

FORMAT_EXAMPLES = {
    "date": "2030-12-31",
    "date-time": "2030-12-31T18:00:00Z",
    "time": "18:00:00",
    "uuid": "01a2aae7-df87-7001-b6be-ebb762921347",
}

Schema = Mapping[str, Any]


class Field(NamedTuple):
    """One input of the event form."""

    name: str
    label: str
    widget: str
    """The kind of input: text, integer, number, lines, choice, decision or json."""
    required: bool
    choices: list[tuple[str, str]]
    """The options of a choice, as (JSON value, label)."""
    schema: Schema

    @property
    def example(self) -> str | None:
        """Return an example of the input's format, if it has one."""
        return FORMAT_EXAMPLES.get(self.schema.get("format", ""))


def fields_of(schema: Schema | None) -> list[Field]:
    """Build the form in which a user enters an event's value. Without a JSON schema for it, the form has no inputs."""
    if schema is None:
        return []
    top = _resolved(schema, schema)
    if not top.get("properties"):
        return [_field("", top, required=True)]
    fields = [
        _field(name, _resolved(field_schema, schema), required=name in top.get("required", ()))
        for name, field_schema in top["properties"].items()
    ]
    extra_decisions = [field for field in fields if field.widget == "decision"][1:]
    return [field._replace(widget="choice") if field in extra_decisions else field for field in fields]


def _resolved(schema: Schema, root: Schema) -> Schema:
    """Follow the schema's `$ref`, and drop the null alternative of an optional value."""
    non_null = [option for option in schema.get("anyOf", ()) if option != {"type": "null"}]
    target: Schema = non_null[0] if len(non_null) == 1 else schema
    return root.get("$defs", {}).get(target["$ref"].rpartition("/")[2], {}) if "$ref" in target else target


def _field(name: str, schema: Schema, *, required: bool) -> Field:
    choices = [(json.dumps(option), str(option)) for option in schema.get("enum", ())]
    match schema:
        case {"enum": _}:
            widget = "choice"
        case {"type": "boolean"}:
            widget = "decision" if name in DECISION_FIELDS else "choice"
            choices = [("true", "yes"), ("false", "no")]
        case {"type": "string"}:
            widget = "text"
        case {"type": "integer" | "number"}:
            widget = schema["type"]
        case {"type": "array", "items": {"type": "string"}}:
            # A required list gets a text area with one item per line.
            # An optional list gets a JSON input, since an empty text area would mean [] and not "use the default".
            widget = "lines" if required else "json"
        case _:
            widget = "json"
    label = name.replace("_", " ").capitalize() or "Value"
    return Field(f"{INPUT_PREFIX}{widget}:{name}", label, widget, required, choices, schema)


def decision_of(value: Any) -> str:
    """Return the word that describes a user's answer to a flow: "approved", "declined" or "answered".

    The first two are used if the event's value is a boolean, or has a boolean field such as `approved`.
    """
    values = (argument(value, [name] if name else []) for name in DECISION_FIELDS)
    return next(("approved" if value else "declined" for value in values if isinstance(value, bool)), "answered")


def parse_event_value(form: Mapping[str, Any]) -> dict[str, Any]:
    """Return `{"value": …}` from the form's event inputs, or `{}` if it has none.

    Empty inputs are omitted from the value. Raises PayloadError for invalid JSON.
    """
    inputs = {
        name.removeprefix(INPUT_PREFIX).partition(":"): str(form[name])
        for name in form
        if name.startswith(INPUT_PREFIX)
    }
    values = {
        field: _parsed(widget, field, text) for (widget, _, field), text in inputs.items() if text or widget == "lines"
    }
    return {"value": values.get("", values)} if inputs else {}


def _parsed(widget: str, field: str, text: str) -> Any:
    if widget == "text":
        return text
    if widget == "lines":
        return [line.strip() for line in text.splitlines() if line.strip()]
    with suppress(KeyError, ValueError):  # Browsers send numbers as typed, such as 007 or .5, which are not valid JSON.
        return {"integer": int, "number": float}[widget](text)
    subject = field or "the value"
    try:
        return parse_json(text, subject)
    except PayloadError as error:
        error.field = f"{INPUT_PREFIX}{widget}:{field}"
        error.field_message = str(error).removeprefix(f"{subject}: ")
        raise
