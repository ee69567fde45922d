"""`relet enqueue --file` enqueues one job for each row of a CSV or JSON Lines file."""

from __future__ import annotations

import io
from collections.abc import Iterator
from datetime import date, datetime
from pathlib import Path
from typing import Any

import pytest

from relet import App
from relet.cli.admin import enqueue_file
from relet.cli.admin.enqueue_file import read_rows
from relet.codec import Codec
from tests.cli.conftest import Cli, CommandResult

TASKS = """
from decimal import Decimal
from relet import App

app = App()


@app.task(queue="billing")
def bill(order_id: int, postcode: str | None, total: Decimal = Decimal(0), paid: bool = False) -> None: ...
"""
HEADER = "order_id,postcode,total,paid\n"
PLAIN = HEADER + "1,12345,19.90,true\n2,,,\n"
EXPECTED = [{"order_id": 1, "postcode": "12345", "total": "19.90", "paid": True}, {"order_id": 2, "postcode": None}]
FIVE_ROWS = "order_id,postcode\n" + "".join(f"{number},\n" for number in range(5))

pytestmark = pytest.mark.usefixtures("fresh_modules")


class Project:
    """A folder with the tasks, and the store into which the command enqueues."""

    def __init__(self, cli: Cli, app: App) -> None:
        self.cli = cli
        self.app = app
        Path("billing.py").write_text(TASKS)

    def enqueue(self, content: str | bytes, *flags: str) -> CommandResult:
        Path("rows").write_bytes(content.encode() if isinstance(content, str) else content)
        return self.cli("enqueue", "bill", *flags, "--file", "rows", "-A", "billing", "--url", self.app.url)

    def arguments(self) -> list[Any]:
        return [job.args for job in self.app.jobs.list()][::-1]


@pytest.fixture
def project(cli: Cli, shared_url: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[Project]:
    monkeypatch.setattr(enqueue_file, "ROWS_PER_PROGRESS", 2)
    with App(shared_url) as app:
        yield Project(cli, app)


@pytest.mark.parametrize(
    "content",
    [
        pytest.param(PLAIN, id="plain"),
        pytest.param(PLAIN.replace(",", "\t").replace("\n", "\r\n").encode("utf-16"), id="unicode-text"),
        pytest.param("Orders\n\nOrder ID;Postcode;TOTAL;Paid;\n001;12345;19,90;TRUE;\n;;;;\n2.0;;;;", id="spreadsheet"),
        pytest.param(PLAIN.replace("\n2", f"\n{HEADER}2"), id="concatenated"),
        pytest.param(
            '{"order_id": 1, "postcode": "12345", "total": "19.90", "paid": true}\n\n{"order_id": 2, "postcode": null}',
            id="json-lines",
        ),
        pytest.param(
            '[{"order_id": 1, "postcode": "12345", "total": "19.90", "paid": true},\n{"order_id": 2, "postcode": null}]',
            id="json-array",
        ),
        pytest.param(PLAIN.replace("2,,", "2,NULL,"), id="mysql"),
        pytest.param(PLAIN.replace("2,,", "2,\\N,").replace(",", "\t").replace("true", "t"), id="psql-copy"),
    ],
)
def test_each_row_of_an_argument_file_becomes_a_job_in_the_queue_of_its_task(
    project: Project, content: str | bytes
) -> None:
    assert project.enqueue(content, "--json").json == {"task": "billing.bill", "rows": 2, "created": 2}
    assert project.arguments() == EXPECTED
    assert {job.queue for job in project.app.jobs.list()} == {"billing"}


@pytest.mark.slow
def test_invalid_argument_file_is_rejected_with_the_reason_and_nothing_is_enqueued(project: Project) -> None:
    for content, message in (
        (PLAIN + '3,"a\nb",,\nfour,,,\n', "line 6: order_id is not a plain number"),
        (PLAIN + "3,,,maybe\n", "line 4: the arguments of task 'billing.bill', at paid"),
        (PLAIN + "3,,NaN,\n", "line 4: total is not a plain number"),
        (PLAIN + "1.23457E+11,,,\n", "may have rounded"),
        (PLAIN + "3,a,b,1,true\n", "line 4: the row has 5 cells"),
        (PLAIN + "3,a\n", "line 4: the row has 2 cells"),
        (PLAIN + '3,"a,,\n4,,,\n', "Line 4 is not valid CSV"),
        (PLAIN + "1.000,,,\n", "thousands separator"),
        ("order_id;postcode;total\n1;;1.234\n", "thousands separator"),
        ("order_id,postcode,totl\n1,,5\n", "--ignore 'totl'"),
        ("order_id,postcode,\n1,,5\n", "without a title"),
        ("order_id,Order ID\n1,2\n", "two columns"),
        ('{"order_id": 1, "postcode": null}\n{"order_id": 2', "line 2: each line must hold one JSON object"),
        ('[{"order_id": 1, "postcode": null}, 2]', "item 2: it is not a JSON object"),
        (PLAIN + "3,,NULL,\n", "line 4: total is NULL, which is SQL's missing value"),
        (PLAIN + "postcode,order_id,total,paid\n", "line 4: this looks like a second header"),
        (" order_id | postcode\n----------+---------\n 1 | N1\n", "line 2: this is the ruler or the footer"),
        (b"PK\x03\x04\0", "Save it as CSV"),
        ("\n", "empty"),
    ):
        result = project.enqueue(content)
        assert result.status == 2
        assert message in result.err
    assert "also given on the command line" in project.enqueue(PLAIN, "paid=true").err
    assert project.arguments() == []


def test_command_line_arguments_and_options_apply_to_every_row_of_the_file(project: Project) -> None:
    flags = ("postcode=N1", "--ignore", "note", "--unique", "order:{order_id}", "--json")
    assert project.enqueue("order_id,Note\n1,a\n1,b\n2,c\n", *flags).json["created"] == 2
    assert project.arguments() == [{"order_id": 1, "postcode": "N1"}, {"order_id": 2, "postcode": "N1"}]
    assert [(entry.act, entry.outcome) for entry in project.app.audit()] == [("jobs.enqueue", "done")]


def test_file_whose_last_row_is_refused_by_the_store_enqueues_nothing(project: Project) -> None:
    rows = "order_id,postcode\n" + "".join(f"{number},\n" for number in (*range(1_100), 0))
    assert project.enqueue(rows, "--unique", "{order_id}", "--on-conflict", "raise").status == 4
    assert project.arguments() == []


def test_file_with_too_many_rows_is_refused_with_the_limit(project: Project, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(enqueue_file, "MAX_ROWS", 4)
    assert "more than 4 rows" in project.enqueue(FIVE_ROWS).err
    assert project.enqueue(FIVE_ROWS, "--start-line", "3").status == 0
    assert [arguments["order_id"] for arguments in project.arguments()] == [1, 2, 3, 4]


def test_file_enqueue_prints_progress_while_it_checks_rows(project: Project, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(enqueue_file, "PROGRESS_INTERVAL_US", 0)
    assert "checked 2 rows\nchecked 4 rows\n" in project.enqueue(FIVE_ROWS).err


def test_csv_rows_from_stdin_can_be_enqueued_by_task_name_without_importing_the_app(
    project: Project, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"sep=;\nid;code\n7;007\n")))
    assert project.cli("enqueue", "--by-name", "other", "--file", "-", "--url", project.app.url).status == 0
    assert project.arguments() == [{"id": 7, "code": "007"}]


def test_ignore_flag_leaves_a_json_field_out_of_the_job_arguments(project: Project) -> None:
    assert project.enqueue('{"order_id": 1, "postcode": null, "paid": true}', "--ignore", "paid").status == 0
    assert project.arguments() == [{"order_id": 1, "postcode": None}]


@pytest.mark.parametrize("debris", ["Postcode", "----------", "(1 row)", "(12 rows affected)"])
def test_debris_in_a_single_column_becomes_no_job(project: Project, debris: str) -> None:
    assert "line 3: this " in project.enqueue(f"postcode\nN1\n{debris}\n", "order_id=1").err
    assert project.arguments() == []


def test_typed_values_are_converted_like_cells(project: Project) -> None:
    Path("billing.py").write_text(
        "from datetime import date, datetime\nfrom relet import App\napp = App()\n@app.task\n"
        "def bill(day: date, at: datetime, price: float, gift: bool, note: str, urgent, purge=True) -> None: ...\n"
    )
    cells = {"day": "20.01.2030", "at": "2030-01-20 09:30:00+00", "price": "19,9", "gift": "False", "note": "False"}
    cells |= {"urgent": "FALSE", "purge": "no"}
    words = [f"{name}={cell}" for name, cell in cells.items()]
    assert project.cli("enqueue", "bill", *words, "-A", "billing", "--url", project.app.url).status == 0
    assert project.enqueue(f"{';'.join(cells)}\n{';'.join(cells.values())}").status == 0
    expected = {"day": "2030-01-20", "at": "2030-01-20T09:30:00Z", "price": 19.9, "gift": False, "note": "False"}
    assert project.arguments() == [expected | {"urgent": False, "purge": False}] * 2


def test_csv_number_is_rejected_if_its_comma_could_be_a_thousands_separator(project: Project) -> None:
    """A point before three digits is read as a decimal point."""
    assert "thousands separator" in project.enqueue(HEADER + '1,,"1,234",\n').err
    assert project.enqueue(HEADER + "1,,1.234,\n").status == 0
    assert [arguments["total"] for arguments in project.arguments()] == ["1.234"]


def test_csv_cells_are_converted_according_to_annotated_and_literal_type_hints(project: Project) -> None:
    """An empty cell for a `str` parameter stays an empty string."""
    Path("billing.py").write_text(
        "from typing import Annotated, Literal\nfrom relet import App\napp = App()\n@app.task\n"
        "def bill(paid: Annotated[bool, 'a flag'], plan: Literal[1, 2], note: str) -> None: ...\n"
    )
    assert project.enqueue("paid,plan,note\nyes,02,\n").status == 0
    assert project.arguments() == [{"paid": True, "plan": 2, "note": ""}]


def test_flag_that_would_have_no_effect_is_rejected(project: Project) -> None:
    assert project.enqueue(PLAIN, "--wait").status == 2
    for flag in ("--ignore", "--start-line"):
        assert project.cli("enqueue", "--by-name", "other", flag, "2", "--url", project.app.url).status == 2
    assert project.arguments() == []


def test_csv_reads_postgresql_booleans_and_warns_of_a_column_that_changes_type():
    def task(paid: bool, postcode, price, code: int | str) -> None: ...

    notes: list[str] = []
    text = "paid,postcode,price,code\nt,12345,1,1\nF,01234,1.5,a\nf,01235,null,b\n"
    rows = read_rows(text, Codec.for_function(task).signature, (), notes.append)
    assert [row.arguments["paid"] for row in rows] == [True, False, False]
    null_note, note = notes
    assert null_note == "read SQL's NULL as None in: price"
    assert "postcode is read as a number on line 2 and text on line 3" in note


def read_date(cell: str) -> enqueue_file.Row:
    def remind(day: date | None, label: str) -> None: ...

    (row,) = read_rows(f"day;label\n{cell};{cell}", Codec.for_function(remind, task="remind").signature, (), print)
    return row


def test_date_may_be_written_as_people_do() -> None:
    for cell in (
        "2030-01-25",
        "2030/01/25",
        "25 Jan 2030",
        "25.01.2030",
        "25-JAN-2030",
        "January 25, 2030",
        "1/25/2030",
        "2030-01-25 00:00:00",
        "1/25/2030 0:00",
    ):
        assert read_date(cell).arguments == {"day": "2030-01-25", "label": cell}
    assert read_date("3.4.2030").arguments["day"] == "2030-04-03"


def test_ambiguous_or_impossible_date_is_refused() -> None:
    assert "Write 2030-03-04 or 2030-04-03" in read_date("03/04/2030").problem
    for cell in ("03/04/2030", "3-4-2030", "25.01.30"):
        assert "ambiguous" in read_date(cell).problem
    for cell in ("30.02.2030", "01.25.2030", "25 Foo 2030", "13/13/2030"):
        assert "not a valid date" in read_date(cell).problem


def read_column(name: str, *cells: str) -> list[Any]:
    def ship(day: date | None = None, at: datetime | None = None) -> None: ...

    rows = read_rows("\n".join((name, *cells)), Codec.for_function(ship, task="ship").signature, (), print)
    return [row.problem or row.arguments[name] for row in rows]


def test_other_rows_show_whether_the_day_comes_first() -> None:
    assert read_column("day", "03/04/2030", "25/04/2030") == ["2030-04-03", "2030-04-25"]
    assert read_column("day", "03/04/2030", "04/25/2030") == ["2030-03-04", "2030-04-25"]
    assert "ambiguous" in read_column("day", "03/04/2030", "25/04/2030", "04/25/2030")[0]


def test_time_without_a_zone_is_refused_with_its_right_spelling() -> None:
    assert "Write 2030-01-20T09:30:00Z for UTC" in read_column("at", "2030-01-20 09:30")[0]
