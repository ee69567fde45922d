"""`relet enqueue`: enqueue one job and optionally wait for its result, or enqueue the rows of a file."""

from __future__ import annotations

from argparse import Namespace
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from relet.cli.arguments import add_task_arguments, read_arguments
from relet.cli.exits import CommandError, Exit
from relet.cli.host import CommandHost
from relet.cli.output import Output
from relet.cli.parser import Parser
from relet.cli.target import resolve_settings
from relet.errors import JobCancelled, JobFailed, NotFound, ResultTimeout, UsageError
from relet.formats.suggest import find_task
from relet.operations.jobs import enqueue, show
from relet.operations.short_ids import resolve_batch_id, resolve_job_id
from relet.records.formatting import plural
from relet.records.record import compact, safe_text, to_output
from relet.settings import Settings
from relet.store.port.store import Store

if TYPE_CHECKING:
    from relet.app import App
    from relet.app.handles import Job


BY_NAME_HELP = "do not load the task's code; TASK must be its full name"


def configure(parser: Parser) -> None:
    parser.set_store_handler(run)
    add_task_arguments(parser)
    when = parser.add_mutually_exclusive_group()
    when.add_argument("--delay", metavar="DURATION", help='run it after this time, such as "5m"')
    when.add_argument("--at", metavar="TIME", help="run it at this time (ISO 8601)")
    parser.add_argument(
        "--after", metavar="ID", action="append", default=[], help="run it after this job or batch has finished"
    )
    parser.add_argument("--expires", metavar="DURATION", help="cancel it if it has not started within this time")
    parser.add_argument(
        "--deadline", metavar="DURATION", help="make it a dead letter if it has not finished within this time"
    )
    parser.add_argument("--max-attempts", metavar="N", help="total number of attempts, overriding the task's policy")
    add_queue_flags(parser)
    _configure_unique(parser)
    parser.add_argument(
        "--order", metavar="KEY", help="run after earlier jobs with this key; {name} inserts an argument"
    )
    parser.add_argument(
        "--tag", metavar="NAME=VALUE", action="append", default=[], help="a tag to store with the job; may be repeated"
    )
    parser.add_argument("--notify", metavar="URL", help="send a webhook to this URL when the job ends")
    parser.add_argument("--by-name", action="store_true", help=BY_NAME_HELP)
    parser.add_argument("--wait", action="store_true", help="wait until the job finishes, and print its result")
    parser.add_argument("--timeout", metavar="DURATION", help="with --wait: exit with status 124 after this time")
    file = parser.add_argument_group("many jobs from a file")
    file.add_argument("--file", metavar="FILE", help="one job for each row of this CSV or JSON file; - is stdin")
    file.add_argument(
        "--ignore", metavar="COLUMN", action="append", default=[], help="leave out this column; may be repeated"
    )
    file.add_argument("--start-line", metavar="N", type=int, default=0, help="skip the rows before this line")


def add_queue_flags(parser: Parser) -> None:
    parser.add_argument("--priority", help="low, normal, high, critical or a number; higher goes first")
    parser.add_argument("--queue", help="use this queue instead of the task's own")


def _configure_unique(parser: Parser) -> None:
    parser.add_argument(
        "--unique", metavar="KEY", help="at most one unfinished job with this key; {name} inserts an argument"
    )
    parser.add_argument(
        "--on-conflict",
        choices=("existing", "raise", "replace"),
        help="what to do if a job with this key exists (existing)",
    )
    parser.add_argument(
        "--debounce",
        metavar="DURATION",
        help="run it this long after the last call with this key, with that call's arguments",
    )
    parser.add_argument(
        "--max-wait", metavar="DURATION", help="with --debounce: run at most this long after the first call"
    )
    parser.add_argument(
        "--rerun", action="store_true", help="if the job with this key is already running, run it again"
    )


def run(host: CommandHost, args: Namespace, out: Output) -> None:
    _check_file_flags(args)
    host.creates_store = True
    host.app, host.settings = find_optional_app(args, out)
    call = parse_task_call(host.app, args, out)
    options: dict[str, Any] = {"rerun": args.rerun or None, "tags": _parse_tags(args)}
    # On the command line, --timeout limits how long --wait waits. It is not the job's timeout.
    options["timeout"] = None
    options["after"] = [_resolve_parent_id(host.store, text) for text in args.after] or None
    if args.file is not None:
        _enqueue_file(host, args, out, call | options)
        return
    enqueued = host.perform_with_args(enqueue, by_name=host.app is None, **call, **options)
    if args.wait:
        _wait(host, enqueued.id, args, out)
        return
    out.record(enqueued, lambda: [str(enqueued.id)])
    out.info("enqueued" if enqueued.created else "no new job: this job already has the unique key")


def _check_file_flags(args: Namespace) -> None:
    if args.file is None and (args.ignore or args.start_line):
        raise UsageError("--ignore and --start-line apply to a file. Name it with --file.")
    if args.file is not None and args.wait:
        raise UsageError("--wait waits for one job, so it cannot be used with --file. Follow the jobs with: relet top")


def _enqueue_file(host: CommandHost, args: Namespace, out: Output, inputs: dict[str, Any]) -> None:
    from relet.cli.admin.enqueue_file import FileEnqueuer

    # Record the whole file in the audit log as a single enqueue operation, instead of one entry per row.
    operation: Any = replace(enqueue, run=FileEnqueuer(host, args, out).run)
    result = host.perform_with_args(operation, by_name=host.app is None, **inputs)
    out.record(result, lambda: [f"enqueued {plural(result.created, 'job')} of {result.task}"])
    if duplicates := result.rows - result.created:
        out.info(f"{plural(duplicates, 'row')} made no new job, because a job already has the unique key")


def find_optional_app(args: Namespace, out: Output) -> tuple[App | None, Settings]:
    """Return the App and the settings to use. The App is None with `--by-name`, or if none is found."""
    from relet.cli.lookup import find_app

    if args.by_name:
        out.info("by name: neither the task's name nor its arguments are checked")
        return None, resolve_settings(args, out)
    settings = Settings.load({"url": args.url, "app": args.app})
    found = find_app(settings, required=args.app is not None)
    if found is None:
        out.info("no App found: neither the task's name nor its arguments are checked")
        return None, settings
    out.info(f"App {found.import_path} ({found.rule})")
    if args.url is not None:
        found.app.settings = found.app.settings.override({"url": args.url})
    return found.app, found.app.settings


def parse_task_call(app: App | None, args: Namespace, out: Output) -> dict[str, Any]:
    """Return the task's full name and its arguments from the command line. Raises NotFound and UsageError."""
    try:
        task = None if app is None else find_task(app.tasks, args.task)
    except NotFound as error:
        raise NotFound(
            f"{error} If the task is defined in another code base, repeat the command with --by-name"
        ) from None
    arguments = read_arguments(args.arguments, task._codec.signature if task else None, out.stdin)
    return {"task": task.name if task else args.task, "args": arguments}


def _resolve_parent_id(store: Store, text: str) -> str:
    """Resolve an id prefix to the full id of a job or, failing that, of a batch."""
    try:
        return resolve_job_id(store, text)
    except NotFound:
        return resolve_batch_id(store, text)


def _parse_tags(args: Namespace) -> dict[str, str] | None:
    if wrong := next((tag for tag in args.tag if not tag.partition("=")[1]), None):
        raise UsageError(f"--tag: {wrong!r} is not NAME=VALUE. Write it like team=billing.")
    return dict(tag.split("=", 1) for tag in args.tag) or None


def _wait(host: CommandHost, job_id: Any, args: Namespace, out: Output) -> None:
    from relet.app import App

    app = host.app or App(settings=host.settings)
    with app._shared_store.through(host.store):
        job = app.job(job_id)
        _warn_if_no_worker(host, job, out)
        _print_result(host, job, args, out)


def _print_result(host: CommandHost, job: Job[Any], args: Namespace, out: Output) -> None:
    try:
        job.result(args.timeout)
    except JobFailed as error:
        _print_job(host, job, out)
        detail = f"The job failed permanently. Failed attempts: {error.attempts}."
        raise CommandError(
            Exit.JOB_FAILED, f"job {job.id}: {error.error}", detail, f"Next: relet dead show {job.id}"
        ) from error
    except JobCancelled:
        _print_job(host, job, out)
        raise
    except ResultTimeout as error:
        summary = f"job {job.id} has not finished within {args.timeout}"
        raise CommandError(
            Exit.TIMED_OUT, summary, "The job was not cancelled.", f"Next: relet jobs why {job.id}"
        ) from error
    except KeyboardInterrupt:
        summary = f"no longer waiting for job {job.id}"
        raise CommandError(
            Exit.FORCED, summary, "The job was not cancelled.", f"Next: relet jobs show {job.id}"
        ) from None
    if out.form == "text":
        out.line(safe_text(compact(to_output(job.info())["result"])))
    _print_job(host, job, out)


def _print_job(host: CommandHost, job: Job[Any], out: Output) -> None:
    """Print the job's full record if the output format is JSON."""
    if out.form != "text":
        out.record(host.perform(show, id=str(job.id), logs=0).job, list)


def _warn_if_no_worker(host: CommandHost, job: Job[Any], out: Output) -> None:
    """Warn if no worker serves the job's queue, because the wait would then never end."""
    from relet.records.workers import WorkerAdvice, WorkerInfo

    info = job.info()
    workers = [WorkerInfo.of(session) for session in host.store.insights.sessions() if not session.sends_only]
    if not any(worker.serves(info.queue) for worker in workers):
        start = WorkerAdvice(host.store.insights, host.app.tasks if host.app else None).worker_for(
            info.queue, info.task
        )
        out.info(f"no worker is running for queue {info.queue} on {host.settings.whole_url}; start one: {start}")
