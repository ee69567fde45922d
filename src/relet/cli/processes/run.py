"""`relet run`: run one task in this process without a store, or, with `--once`, run all ready jobs and exit."""

from __future__ import annotations

import json
from argparse import Namespace
from collections.abc import Callable
from contextlib import closing, nullcontext, redirect_stdout
from typing import TYPE_CHECKING, Any

import msgspec

from relet.cli.arguments import add_task_arguments, read_arguments
from relet.cli.exits import CommandError, Exit
from relet.cli.host import CommandHost
from relet.cli.lookup import find_app
from relet.cli.output import Output
from relet.cli.parser import Parser
from relet.cli.target import open_target_store
from relet.errors import ReletError, UsageError
from relet.formats.ids import id_text
from relet.formats.suggest import find_task
from relet.formats.textsafe import describe, stack_of
from relet.job.state import State
from relet.records.formatting import plural
from relet.records.record import redact_data, safe_text
from relet.runtime.clock import SECOND
from relet.settings import Settings

if TYPE_CHECKING:
    from relet.app import App
    from relet.app.tasks.run_now import Trial
    from relet.app.tasks.task import AnyTask

PATIENCE_US = 30 * SECOND
"""How long `relet run --once` waits for a store that has stopped answering."""


def configure(parser: Parser) -> None:
    parser.set_store_handler(run)
    add_task_arguments(parser, nargs="?")
    parser.add_argument(
        "--job",
        metavar="ID",
        help="call the task of a dead or cancelled job with its arguments; the effects are real, and a success resolves it",
    )
    parser.add_argument(
        "--once", action="store_true", help="instead of one task, run the ready jobs in the store, and exit"
    )
    parser.add_argument(
        "-q", "--queues", action="append", metavar="QUEUE[=SHARE]", help="with --once: only these queues"
    )
    parser.add_argument("--slots", "--concurrency", metavar="NUMBER", help="with --once: jobs at once")


def run(_host: CommandHost, args: Namespace, out: Output) -> int | None:
    if args.once + (args.task is not None) + (args.job is not None) != 1:
        raise UsageError(
            "Give one of these: a task to run now, --job ID to call a dead job's task, or --once to run all ready jobs."
        )
    if args.once:
        return _run_once(args, out)
    return _run_now(args, out) if args.job is None else _run_job(args, out)


def _load_app(args: Namespace, out: Output) -> App:
    found = find_app(Settings.load({"url": args.url, "app": args.app}))
    found.app.settings = found.app.settings.override({"url": args.url})
    out.info(f"App {found.import_path} ({found.rule})")
    return found.app


def _run_now(args: Namespace, out: Output) -> None:
    app = _load_app(args, out)
    task = find_task(app.tasks, args.task)
    _refuse_if_worker_needed(task, f"relet enqueue {task.name}")
    arguments = read_arguments(args.arguments, task._codec.signature, out.stdin)
    positional, named = task._codec.decode_args(task._codec.encode_named(arguments))
    _print_trial(_call(task, lambda: app._run_now(task.call(*positional, **named)), out), out)


def _run_job(args: Namespace, out: Output) -> None:
    from relet.cli.processes.process_log import logging_to
    from relet.cli.processes.run_job import prepare_call, require_failed_job

    with closing(_load_app(args, out)) as app:
        with open_target_store(app.settings, out, create=False) as store:
            row = require_failed_job(store, args.job)
        job_id = id_text(row.id)
        if (task := app.tasks.get(row.task)) is None:
            problem = f"this app does not declare the task {row.task} of job {job_id}"
            raise CommandError(Exit.NOT_FOUND, problem, "Nothing was run.", "Next: name the job's app with -A")
        action = "dead retry" if row.state is State.DEAD else "jobs again"
        _refuse_if_worker_needed(task, f"relet {action} {job_id}")
        call = prepare_call(app, task, row)
        out.info(f"Calling {task.name} with the arguments of job {job_id}. Its effects are real.")
        with logging_to(app.settings, out):
            trial = _call(task, call, out)
        if row.state is State.DEAD:
            app.dead.resolve(job_id, note="completed by relet run --job")
            out.info("The dead letter is now marked as resolved, so a retry by filter skips it.")
        _print_trial(trial, out)


def _refuse_if_worker_needed(task: AnyTask, instead: str) -> None:
    if task._spec.flow or task._spec.executor == "remote":
        reason = "is a flow, whose steps only a worker can record" if task._spec.flow else "is run by remote workers"
        raise CommandError(Exit.USAGE, f"task {task.name} {reason}", "Nothing was run.", f"Next: {instead}")


def _call(task: AnyTask, call: Callable[[], Trial[Any]], out: Output) -> Trial[Any]:
    try:
        # What the task prints must not end up in the JSON.
        with nullcontext() if out.form == "text" else redirect_stdout(out.stderr):
            return call()
    except ReletError:
        raise
    except Exception as error:  # A task may raise anything.
        for line in stack_of(error).splitlines():
            out.info(line)
        raise CommandError(Exit.JOB_FAILED, f"task {task.name} failed: {describe(error, 500)}") from error


def _print_trial(trial: Trial[Any], out: Output) -> None:
    result = redact_data(msgspec.json.decode(msgspec.json.encode(trial.result, enc_hook=str)))
    for line in trial.logs:
        out.info(f"{line.level}: {line.message}")
    shown = {
        "result": result,
        "logs": [{"level": line.level, "message": safe_text(line.message)} for line in trial.logs],
        "progress": [{"percent": step.percent, "message": safe_text(step.message)} for step in trial.progress],
    }
    out.record(shown, lambda: [safe_text(json.dumps(result, ensure_ascii=False) if result is not None else "null")])


def _run_once(args: Namespace, out: Output) -> int:
    """Run all due jobs and exit, like `relet worker --burst`, but with status 1 if any attempt failed."""
    from relet.cli.processes.burst import check_store_answered
    from relet.cli.processes.process_log import logging_to
    from relet.cli.processes.worker import tune_interpreter
    from relet.work.burst import Burst

    queues = ",".join(args.queues) if args.queues else None
    flags = {"url": args.url, "app": args.app, "slots": args.slots, "queues": queues, "seat": "", "tier": 0}
    found = find_app(Settings.load(flags))
    app = found.app
    app.settings = app.settings.override(flags)
    out.info(f"App {found.import_path} ({found.rule}), store {app.settings.whole_url}")
    with logging_to(app.settings, out, app.settings.worker) as emit, closing(app.open_store()) as store:
        tune_interpreter(app)
        burst = Burst(PATIENCE_US)
        with app.worker(emit=emit, burst=burst) as worker:
            worker.wait()
        check_store_answered(burst)
        jobs_remain = bool(store.ranks(tuple(worker.settings.queues)))
    status = worker.status()
    done = status.jobs_completed
    failed = status.jobs_failed
    out.record(
        {"completed": done, "failed": failed},
        lambda: [f"{plural(done, 'job')} completed, {plural(failed, 'run')} failed"],
    )
    if jobs_remain:
        out.info("this worker cannot run some of the ready jobs; see: relet status")
    app.close()
    return Exit.JOB_FAILED if failed else Exit.OK
