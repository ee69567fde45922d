"""`relet run`: run one task in this process without a store, or, with `--once`, run all ready jobs and exit."""

from __future__ import annotations

import json
from argparse import Namespace
from contextlib import closing
from typing import TYPE_CHECKING, Any

import msgspec

from relet.cli.arguments import add_task_arguments, read_arguments
from relet.cli.exits import CommandError, Exit
from relet.cli.host import CommandHost
from relet.cli.lookup import find_app
from relet.cli.output import Output
from relet.cli.parser import Parser
from relet.errors import ReletError, UsageError
from relet.formats.suggest import find_task
from relet.formats.textsafe import describe, stack_of
from relet.records.formatting import plural
from relet.records.output import redact_data, safe_text
from relet.runtime.clock import SECOND
from relet.settings import Settings

if TYPE_CHECKING:
    from relet.app.tasks.run_now import Trial

PATIENCE_US = 30 * SECOND
"""How long `relet run --once` waits for a store that has stopped answering."""


def configure(parser: Parser) -> None:
    parser.set_store_handler(run)
    add_task_arguments(parser, nargs="?")
    parser.add_argument(
        "--once", action="store_true", help="instead of one task, run the ready jobs in the store, and exit"
    )
    parser.add_argument(
        "-q", "--queues", action="append", metavar="QUEUE[=SHARE]", help="with --once: only these queues"
    )
    parser.add_argument("--slots", "--concurrency", metavar="NUMBER", help="with --once: jobs at once")


def run(_host: CommandHost, args: Namespace, out: Output) -> int | None:
    if args.once == (args.task is not None):
        raise UsageError("Give a task to run now, or --once to run all ready jobs.")
    return _run_once(args, out) if args.once else _run_now(args, out)


def _run_now(args: Namespace, out: Output) -> None:
    found = find_app(Settings.load({"url": args.url, "app": args.app}))
    found.app.settings = found.app.settings.override({"url": args.url})
    out.info(f"App {found.import_path} ({found.rule})")
    task = find_task(found.app.tasks, args.task)
    if task._spec.executor == "remote":
        raise CommandError(
            Exit.USAGE,
            f"task {task.name} is run by remote workers",
            "Nothing was run.",
            f"Next: relet enqueue {task.name}",
        )
    arguments = read_arguments(args.arguments, task._codec.signature, out.stdin)
    positional, named = task._codec.decode_args(task._codec.encode_named(arguments))
    try:
        trial = found.app._run_now(task.call(*positional, **named))
    except ReletError:
        raise
    except Exception as error:  # A task may raise anything.
        for line in stack_of(error).splitlines():
            out.info(line)
        raise CommandError(Exit.JOB_FAILED, f"task {task.name} failed: {describe(error, 500)}") from error
    _print_trial(trial, out)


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
