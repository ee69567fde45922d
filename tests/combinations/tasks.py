"""Declare the app under test. Each of its jobs behaves as the description of its call says."""

from datetime import UTC, datetime, timedelta
from typing import Any

from relet import App, Breaker, Call, Context, Flow, Limit, Reject, Retry, Snooze
from relet.errors import NotFound
from tests.combinations.calls import FLOWS, HANDLERS, Spec, options_of
from tests.combinations.model import Model
from tests.support.units import SECOND

SLOTS = Limit("slots", concurrency=1, per="{customer}")
RATE = Limit("rate", rate="2/10s")
RETRY = Retry(2, "fixed", first=2)
EVENT = "go"
BREAKER = "bank"


class Tasks:
    """The tasks of one app. `model` is replaced for each sequence."""

    model: Model

    def __init__(self, app: App) -> None:
        self.app = app

        def job(ctx: Context, name: str, customer: str) -> str:
            return self._run_job(ctx, name)

        def flow(flow: Flow, name: str, customer: str) -> str:
            return self._run_flow(flow, name)

        def prepare(name: str) -> str:
            return name

        def reverse(name: str) -> None: ...

        self._prepare = app.task(name="prepare")(prepare)
        self._reverse = app.task(name="reverse")(reverse)
        for name, function, limits in (
            ("plain", job, []),
            ("limited", job, [SLOTS]),
            ("rated", job, [SLOTS, RATE]),
            ("flow", flow, []),
            ("pipeline", flow, []),
            ("limited_flow", flow, [SLOTS]),
        ):
            app.task(name=name, retry=RETRY, limits=limits, max_crashes=2)(function)

        def handle(ctx: Context, customer: str) -> None:
            for ended in ctx.parents:  # A copy of a handler has none.
                self.model.note_handler(ctx.job_id, ended.id, ended.outcome)
            if customer == "bob" and ctx.attempt == 1:
                raise RuntimeError("failed on purpose")

        handlers = {option: app.task(name=option, retry=RETRY)(handle) for option in HANDLERS.values()}
        app.task(name="handled", retry=RETRY, max_crashes=2, **handlers)(job)
        app.task(name="handled_flow", retry=RETRY, max_crashes=2, **handlers)(flow)

        breaker = app.breaker(BREAKER, Breaker())

        def guarded(ctx: Context, name: str, customer: str) -> str:
            if self.model.is_breaker_open:  # A closed one would count failures in a thread, at no fixed moment.
                with breaker:
                    self.model.report(f"{name} has passed an open breaker")
            return self._run_job(ctx, name)

        app.task(name="once", retry=RETRY, at_most_once=True)(guarded)
        app.task(name="limited_once", retry=RETRY, at_most_once=True, limits=[SLOTS])(guarded)

        def chunk(name: list[str]) -> list[str | Exception]:
            return self._run_chunk(name)

        app.chunk_task(name="chunked", size=3, retry=RETRY, max_crashes=2)(chunk)

    def call_of(self, spec: Spec, siblings: dict[str, Call[Any]] | None = None) -> Call[Any]:
        """Build the call that `spec` describes. Its parents are `siblings`, or jobs and batches that exist."""
        siblings = siblings or {}
        options = options_of(spec)
        parents = options.pop("after", ())
        if stored := [self.model.ids[name] for name in parents if name in self.model.ids]:
            options["after"] = stored
        if "at" in options:
            options["at"] = datetime.fromtimestamp(self.app.clock.now() / SECOND, UTC) + timedelta(seconds=spec["at"])
        task = self.app.tasks[spec.get("task", "plain")]
        if task.name in FLOWS and options.get("on_conflict") == "replace":
            options["rerun"] = True
        arguments = [spec["name"], spec.get("customer", "ann")]
        built = task.options(**options).call(*arguments[: 1 if task.name == "chunked" else 2])
        return built.after(*(siblings[name] for name in parents if name in siblings))

    def _run_job(self, ctx: Context, name: str) -> str:
        self._read_parents(ctx)
        self._enqueue_next_page(ctx, self.model.calls[name])
        does = self.model.behaviour_of(name)
        if does == "overrun":
            self.model.clock.advance(2 * SECOND)
        if does == "snooze" and ctx.epoch == 1:
            raise Snooze(5)
        _fail_if_described(does, ctx)
        return name

    def _run_chunk(self, names: list[str]) -> list[str | Exception]:
        self.model.effects["shared chunk"] += len(names) > 1
        behaviours = [self.model.behaviour_of(name) for name in names]
        if "overrun" in behaviours:
            self.model.clock.advance(2 * SECOND)
        if "fail" in behaviours:
            raise RuntimeError("failed on purpose")
        return [
            Reject("on purpose") if does == "reject" else name for name, does in zip(names, behaviours, strict=True)
        ]

    def _enqueue_next_page(self, ctx: Context, spec: Spec) -> None:
        self.model.note_calls_of_flow(spec)
        for page in spec.get("starts", ()):
            (job,) = self.app.enqueue_many([self.call_of(page)])
            if job.id == ctx.job_id:
                self.model.report(f"{page['name']} was dropped as a duplicate of the job that enqueued it")

    def _run_flow(self, flow: Flow, name: str) -> str:
        self._read_parents(flow)
        spec = self.model.calls[name]
        self.model.note_calls_of_flow(spec)
        flow.step(self._prepare.call(name), undo=None if spec["task"] == "pipeline" else self._reverse)
        for started in spec.get("starts", ()):
            flow.start(self.call_of(started), key=started["name"])
        match spec.get("children", []):
            case []:
                pass
            case [child]:
                flow.run(self.call_of(child), undo=self._reverse if child.get("task") == "limited_once" else None)
            case children:
                flow.run_all({child["name"]: self.call_of(child) for child in children})
        if spec.get("does") == "sleep":
            flow.sleep(10)
        if spec.get("does") == "wait":
            flow.wait_for(EVENT)
        if spec.get("does") == "timed wait":
            flow.wait_for(EVENT, timeout=10)
        _fail_if_described(self.model.behaviour_of(name), flow)
        return name

    def _read_parents(self, ctx: Context) -> None:
        """Read what the job's parents have left, and report anything that has been removed."""
        for parent in ctx.parents:
            try:
                if parent.id in self.model.batches:
                    self.app.batches[parent.id].progress()
                elif parent.outcome == "succeeded":
                    _ = parent.result
            except NotFound:
                self.model.report(
                    f"{self.model.name_of(ctx.job_id)} ran without its parent {self.model.name_of(parent.id)}"
                )


def _fail_if_described(does: str, ctx: Context) -> None:
    if does == "fail" or (does == "fail once" and ctx.attempt == 1):
        raise RuntimeError("failed on purpose")
    if does == "reject":
        raise Reject("rejected on purpose")
