"""`relet enqueue --file`: enqueue one job for each row of a CSV or JSON Lines file.

All rows are checked before the first is written. They are then written in short transactions, because one long
transaction would block the workers and the application on SQLite.
"""

from __future__ import annotations

import csv
import re
import signal
from argparse import Namespace
from collections.abc import Callable, Collection, Generator, Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import date
from decimal import Decimal
from inspect import Parameter, Signature
from io import StringIO
from pathlib import Path
from threading import Event, current_thread, main_thread
from typing import Annotated, Any, Literal, NamedTuple, get_args, get_origin

from relet.app.new_jobs import build_job_by_name
from relet.cli.arguments import parse_arguments_object
from relet.cli.exits import CommandError, Exit, to_command_error
from relet.cli.host import CommandHost
from relet.cli.output import Output
from relet.codec import NOTHING_WRITTEN, is_union, parse_argument_text
from relet.errors import OutcomeUnknown, ReletError, UsageError
from relet.formats.dates import parse_date
from relet.formats.textfile import decode_text_file
from relet.formats.textsafe import shown
from relet.job.job import NewJob
from relet.operations.jobs import EnqueueJob, enqueue_options
from relet.operations.operation import Invocation
from relet.records.formatting import plural
from relet.records.jobs import EnqueuedFile
from relet.runtime.clock import SECOND

ROWS_PER_TRANSACTION = 1_000
MAX_REPORTED_ROWS = 10
PROGRESS_INTERVAL_US = SECOND

_ZIP_SIGNATURE = b"PK\x03\x04"
_CALL_POSITION = re.compile(r"^call \d+: ")


class FileEnqueuer:
    def __init__(self, host: CommandHost, args: Namespace, out: Output) -> None:
        self._host = host
        self._app = host.producer()
        self._args = args
        self._out = out
        self._name: str = "stdin" if args.file == "-" else args.file
        self._text = self._read_file()
        self._printed_at = host.clock.steady()

    def _read_file(self) -> str:
        try:
            raw = self._out.stdin.buffer.read() if self._args.file == "-" else Path(self._args.file).read_bytes()
        except OSError as error:
            raise UsageError(f"{self._name} cannot be read: {error.strerror}. Nothing was enqueued.") from None
        if raw.startswith(_ZIP_SIGNATURE):
            raise UsageError(f"{self._name} is a workbook or a zip archive. Nothing was enqueued. Save it as CSV.")
        return decode_text_file(raw, self._name)

    def run(self, call: Invocation, params: EnqueueJob) -> EnqueuedFile:
        """Validate the file's rows, and enqueue a job for each. `params` holds their common arguments and options."""
        jobs = self._build_jobs(params)
        call.audit.done = created = 0
        with _deferred_stop_signals() as stop, self._app._shared_store.through(call.store):
            for start in range(0, len(jobs), ROWS_PER_TRANSACTION):
                chunk = jobs[start : start + ROWS_PER_TRANSACTION]
                first_line = chunk[0][0]
                if stop.is_set():
                    raise _stopped_early(Exit.FORCED, start, first_line, "The command was interrupted.")
                try:
                    written = self._app._enqueue_built_jobs([job for _, job in chunk])
                except ReletError as error:
                    cause = _describe_failed_write(error, first_line, chunk[-1][0])
                    raise _stopped_early(to_command_error(error).status, start, first_line, cause) from error
                created += sum(job.created for job in written)
                call.audit.done = created
                self._show_progress(f"enqueued {start + len(chunk):,} of {len(jobs):,} rows")
        return EnqueuedFile(params.task, len(jobs), created)

    def _build_jobs(self, params: EnqueueJob) -> list[tuple[int, NewJob]]:
        """Build a job from each row, paired with its line number. Raises CommandError, listing the first invalid rows."""
        app = self._app
        task = app.tasks.get(params.task)
        options: Any = enqueue_options(params, app.clock.now())
        if task is not None:
            task.options(**options)  # Report an invalid flag once, instead of for every row.
        jobs: list[tuple[int, NewJob]] = []
        problems: list[str] = []
        for row in read_rows(self._text, task._codec.signature if task else None, self._args.ignore, self._out.info):
            if row.line < self._args.start_line:
                continue
            try:
                arguments = _all_arguments(row, params)
                job = build_job_by_name(
                    task, params.task, arguments, options, app.ids.job, app._hash_key, app.settings.max_payload_bytes
                )
            except UsageError as error:
                problems.append(f"line {row.line}: {str(error).removesuffix(NOTHING_WRITTEN).strip()}")
                if len(problems) == MAX_REPORTED_ROWS:
                    problems.append("Later lines were not checked.")
                    break
                continue
            jobs.append((row.line, job))
            if len(jobs) % ROWS_PER_TRANSACTION == 0:
                self._show_progress(f"checked {len(jobs):,} rows")
        if problems:
            summary = f"{self._name} has invalid rows, so nothing was enqueued"
            raise CommandError(Exit.USAGE, summary, *problems, "Next: correct these lines, and repeat the command")
        return jobs

    def _show_progress(self, text: str) -> None:
        now = self._host.clock.steady()
        if now - self._printed_at >= PROGRESS_INTERVAL_US:
            self._printed_at = now
            self._out.info(text)


def _all_arguments(row: Row, params: EnqueueJob) -> dict[str, Any]:
    if row.problem:
        raise UsageError(row.problem)
    if duplicate_names := row.arguments.keys() & params.args.keys():
        raise UsageError(
            f"The argument {min(duplicate_names)} is in the file, and is also given on the command line. Remove it "
            "from the command line, or skip the file's column with --ignore."
        )
    return {**row.arguments, **params.args}


def _describe_failed_write(error: ReletError, first_line: int, last_line: int) -> str:
    lines = f"Lines {first_line} to {last_line}"
    if isinstance(error, OutcomeUnknown):
        return (
            f"{lines} may or may not have been enqueued, because the store did not confirm the commit. "
            f"If `relet jobs ls` shows their jobs, continue at line {last_line + 1} instead."
        )
    return f"{lines} could not be written: {_CALL_POSITION.sub('', str(error))}"


def _stopped_early(status: Exit, rows_written: int, next_line: int, cause: str) -> CommandError:
    summary = f"stopped before line {next_line}, after enqueueing {plural(rows_written, 'row')}"
    return CommandError(status, summary, cause, f"Next: repeat the command with --start-line {next_line}")


@contextmanager
def _deferred_stop_signals() -> Generator[Event]:
    """Turn the first Ctrl-C or SIGTERM into an event, so that the command can report exactly what it has written."""
    stop = Event()
    numbers = (signal.SIGINT, signal.SIGTERM) if current_thread() is main_thread() else ()
    previous = {number: signal.getsignal(number) for number in numbers}

    def restore() -> None:
        for number, handler in previous.items():
            signal.signal(number, handler)

    def request_stop(*_signal: object) -> None:
        restore()
        stop.set()

    for number in numbers:
        signal.signal(number, request_stop)
    try:
        yield stop
    finally:
        restore()


# ── Reading CSV and JSON Lines ──


DELIMITERS = (",", ";", "\t", "|")
MAX_TITLE_LINES = 20
"""How many lines at the start of a CSV file are searched for its header row."""

_BOOLEANS = {"true": True, "t": True, "yes": True, "1": True, "false": False, "f": False, "no": False, "0": False}
_KINDS = {bool: "a boolean", int: "a number", float: "a number", str: "text", list: "a list", dict: "an object"}
_INTEGER = re.compile(r"[+-]?[0-9]{1,19}")
_NUMBER = re.compile(r"[+-]?([0-9]+|[0-9]*[.,][0-9]+)([eE][+-]?[0-9]+)?")
_MAY_BE_THOUSANDS = re.compile(r"[+-]?[1-9][0-9]{0,2}[.,][0-9]{3}")


class Row(NamedTuple):
    """The arguments of one job, or the reason why they cannot be read."""

    line: int
    arguments: Mapping[str, Any]
    problem: str = ""


def read_rows(
    text: str, signature: Signature | None, ignored: Collection[str], note: Callable[[str], object]
) -> Iterator[Row]:
    """Yield the job arguments in each row of the text, which is JSON Lines or CSV with a header.

    - `signature`: the task's signature, or None if its code is not loaded.
    - `ignored`: the columns to leave out.
    - `note`: a function that is called with a message about skipped lines, or a column of mixed types.

    Raises UsageError if the text as a whole cannot be read.
    """
    start = text.lstrip()[:1]
    if not start:
        raise UsageError("The file is empty. Give a CSV or JSON Lines file with one row for each job.")
    if start == "[":
        raise UsageError("The file is a JSON array. Write one object on each line, for example with: jq -c '.[]' FILE")
    if start == "{":
        return _json_rows(text, ignored)
    return _CsvFile(text, signature, ignored).rows(note)


def _json_rows(text: str, ignored: Collection[str]) -> Iterator[Row]:
    # `splitlines` would also split at characters that JSON allows inside a string, such as U+2028.
    for number, line in enumerate(StringIO(text), 1):
        if not line.strip():
            continue
        try:
            arguments = parse_arguments_object(line.strip(), "each line must hold one JSON object")
        except UsageError as error:
            yield Row(number, {}, str(error).replace(": line 1 column", ": column"))
        else:
            yield Row(number, {name: value for name, value in arguments.items() if name not in ignored})


class _CsvFile:
    """CSV text whose header names the parameters of a task."""

    def __init__(self, text: str, signature: Signature | None, ignored: Collection[str]) -> None:
        self._lines = StringIO(text).readlines()
        self._signature = signature
        self._parameters: Mapping[str, Parameter] = signature.parameters if signature else {}
        self._types = {name: _types_of(parameter.annotation) for name, parameter in self._parameters.items()}
        self._by_folded_name = {_normalize_title(name): name for name in self._parameters}
        self._ignored = {_normalize_title(name) for name in ignored}
        self._kinds: dict[str, dict[str, int]] = {}
        """For each column without a type hint, the first line on which each kind of value occurs."""
        self._title_lines, self._delimiter = self._find_header()

    def rows(self, note: Callable[[str], object]) -> Iterator[Row]:
        records = self._records()
        line, header = next(records, (1, [""]))
        names = self._argument_names(header, line)
        if self._title_lines:
            note(f"skipped {plural(self._title_lines, 'line')} above the header")
        for line, cells in records:
            if cells == header and len(header) > 1:
                note(f"skipped line {line}, which repeats the header")
                continue
            try:
                row = Row(line, self._arguments(header, names, cells))
            except UsageError as error:
                row = Row(line, {}, str(error))
            self._record_kinds(row)
            yield row
        for name, kinds in self._kinds.items():
            if len(kinds) > 1:
                found = " and ".join(f"{kind} on line {line}" for kind, line in kinds.items())
                advice = (
                    "Give the parameter a type hint, such as str"
                    if self._signature
                    else "Load the task's type hints with -A"
                )
                note(f"warning: the column {name} is read as {found}. {advice}.")

    def _record_kinds(self, row: Row) -> None:
        for name, value in row.arguments.items():
            if value is not None and self._types.get(name, {Any}) & {Any, object, Parameter.empty}:
                kind = next(kind for cls, kind in _KINDS.items() if isinstance(value, cls))
                self._kinds.setdefault(name, {}).setdefault(kind, row.line)

    def _find_header(self) -> tuple[int, str]:
        """Find the header row of the CSV file, and return its line index and its delimiter.

        The header is the line that contains the most of the task's parameter names. If no line contains any, it is the
        first non-empty line. The line `sep=;`, which Excel may write, is ignored.
        """
        candidates = [
            (index, delimiter)
            for index, line in enumerate(self._lines[:MAX_TITLE_LINES])
            if _normalize_title(line) and not line.startswith("sep=")
            for delimiter in DELIMITERS
        ]

        def score(candidate: tuple[int, str]) -> tuple[int, int, int]:
            index, delimiter = candidate
            cells = self._lines[index].split(delimiter)
            return len(self._by_folded_name.keys() & map(_normalize_title, cells)), -index, len(cells)

        return max(candidates, key=score, default=(0, ","))

    def _records(self) -> Iterator[tuple[int, list[str]]]:
        """Yield the CSV header and each non-empty row, each with the number of the line on which it begins."""
        lines = self._lines[self._title_lines :]
        reader = csv.reader(lines, delimiter=self._delimiter, skipinitialspace=True, strict=True)
        line = self._title_lines + 1
        try:
            for cells in reader:
                if any(cell.strip() for cell in cells):
                    yield line, cells
                line = self._title_lines + reader.line_num + 1
        except csv.Error as error:
            raise UsageError(f"Line {line} is not valid CSV: {error}. Check its quotes.") from None

    def _argument_names(self, header: Sequence[str], line: int) -> list[str | None]:
        """Return the task parameter that each column fills, or None for an ignored or untitled column."""
        names: list[str | None] = []
        for title in map(str.strip, header):
            if not title or _normalize_title(title) in self._ignored:
                names.append(None)
                continue
            name = title if title in self._parameters else self._by_folded_name.get(_normalize_title(title), title)
            if not (name in self._parameters if self._signature else name.isidentifier()):
                known = f" ({', '.join(self._parameters) or 'it has none'})" if self._signature else ""
                raise UsageError(
                    f"The header on line {line} has the column {shown(title)}, which is not a parameter of the "
                    f"task{known}. Add or correct the header, or leave the column out with --ignore {shown(title)}."
                )
            if name in names:
                raise UsageError(f"The header on line {line} has two columns for {name}. Remove one of them.")
            names.append(name)
        return names

    def _arguments(self, header: Sequence[str], names: Sequence[str | None], cells: Sequence[str]) -> dict[str, Any]:
        if any(names[len(cells) :]) or any(cell.strip() for cell in cells[len(names) :]):
            raise UsageError(
                f"the row has {plural(len(cells), 'cell')}, but the header has {len(names)}. "
                f"A value that contains {self._delimiter!r} needs double quotes."
            )
        arguments: dict[str, Any] = {}
        for title, name, cell in zip(header, names, cells, strict=False):
            if name is not None:
                arguments |= {name: self._value(name, cell)} if cell.strip() else self._empty_cell(name)
            elif cell.strip() and _normalize_title(title) not in self._ignored:
                raise UsageError("the row has a value in a column without a title. Add the title, or pass --ignore ''.")
        return arguments

    def _empty_cell(self, name: str) -> dict[str, Any]:
        """Return the task argument for an empty CSV cell, as {name: value}, or {} to omit the argument.

        An omitted argument gets its default value, or is later reported as missing.
        """
        if name not in self._parameters or self._parameters[name].default is not Parameter.empty:
            return {}
        if self._types[name] & {type(None), Any}:
            return {name: None}
        return {name: ""} if str in self._types[name] else {}

    def _value(self, name: str, cell: str) -> object:
        """Parse a CSV cell like a command-line value, and also accept the value formats that spreadsheets export."""
        types = self._types.get(name, {Any}) - {type(None)}
        if types == {str}:
            return cell
        text = cell.strip()
        if types == {bool}:
            return _BOOLEANS.get(text.lower(), text)
        if types <= {int, float, Decimal}:
            return self._number(name, text, types)
        if types == {date} and (day := parse_date(text, name=name)):
            return day.isoformat()
        return parse_argument_text(text, name, self._signature)

    def _number(self, name: str, text: str, types: set[Any]) -> object:
        if _INTEGER.fullmatch(text):
            return int(text)
        # A CSV file with semicolons probably comes from a locale in which "1.000" means one thousand.
        if _MAY_BE_THOUSANDS.fullmatch(text) and ("," in text or self._delimiter == ";" or types == {int}):
            as_whole_number = f"{text[:-4]}{text[-3:]}"
            as_decimal = f"{text[:-4]}.{text[-3:]}0"
            raise UsageError(
                f"{name}: {text} may or may not have a thousands separator. Write {as_whole_number} or {as_decimal}, "
                "to show whether it is a whole number or a decimal."
            )
        if not _NUMBER.fullmatch(text):
            raise UsageError(f"{name} is not a plain number. Write it like -1234.5, without a unit or grouping.")
        if types == {int} and "e" in text.lower():
            raise UsageError(f"{name}: a spreadsheet may have rounded {shown(text)}. Write all of its digits.")
        text = text.replace(",", ".")
        return text if Decimal in types else float(text)  # A float would lose digits of a Decimal.


def _normalize_title(title: str) -> str:
    """Reduce a column's title to its letters and digits, so that "Order ID" matches `order_id`."""
    return "".join(filter(str.isalnum, title.casefold()))


def _types_of(hint: Any) -> set[Any]:
    """Return the classes that a type hint allows, such as `{int, NoneType}` for `int | None`."""
    origin = get_origin(hint)
    if origin is Annotated:
        return _types_of(get_args(hint)[0])
    if origin is Literal:
        return {value.__class__ for value in get_args(hint)}
    if is_union(hint):
        return {member for part in get_args(hint) for member in _types_of(part)}
    return {origin or hint}
