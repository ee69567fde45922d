"""Fuzz the reader of the CSV and JSON Lines files of `relet enqueue --file`."""

from decimal import Decimal
from inspect import signature

from relet.cli.admin.enqueue_file import read_rows
from relet.runtime.events import ignore
from tests.fuzz.mutations import fuzz

SAMPLES = (
    'number,text,total,items\n1,"a, ""b""\nc",1.50,[1]\n2,,,\n',
    "Title\nNumber;Text;Total\n007;a;12,5\n",
    '{"number": 1, "text": "a"}\n\n{"items": [1, 2]}\n',
)


def task(number: int, text: str | None, total: Decimal, items: list[int]) -> None: ...


def test_any_argument_file_either_parses_into_rows_in_line_order_or_raises_a_usage_error() -> None:
    for rows in fuzz(lambda text: list(read_rows(text, signature(task), (), ignore)), SAMPLES):
        lines = [row.line for row in rows]
        assert lines == sorted(set(lines))
