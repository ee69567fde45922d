"""`relet enqueue` and `relet run` turn command line arguments into a job and print its result."""

from __future__ import annotations

import io
from pathlib import Path
from uuid import UUID

import pytest

from relet import State
from relet.records import EnqueuedJob
from tests.cli.conftest import Cli, SampleStore
from tests.cli.schema_check import conforms

TASKS = """
from relet import App, Context
import dataclasses, datetime

app = App()


@dataclasses.dataclass
class Order:
    number: int
    note: str = ""


@app.task
async def greet(name: str, times: int = 1) -> str:
    return f"hello {name}" * times


@app.task(queue="orders")
def charge(ctx: Context, order: Order, at: datetime.date | None = None) -> int:
    ctx.progress(50, "half")
    ctx.log("charging")
    return order.number


@app.task
def fail() -> None:
    raise ValueError("boom password=geheim")
"""

pytestmark = pytest.mark.usefixtures("fresh_modules")


@pytest.fixture(autouse=True)
def tasks(tmp_path: Path) -> None:
    (tmp_path / "tasks.py").write_text(TASKS)


def args_of(shop: SampleStore, job_id: str) -> str:
    row = shop.store.insights.job(UUID(job_id).bytes)
    assert row is not None
    return row.args


def test_job_id_goes_to_stdout_and_messages_to_stderr(cli: Cli, shop: SampleStore) -> None:
    ran = cli("enqueue", "greet", "name=World")
    assert ran.status == 0
    assert args_of(shop, ran.out.strip()) == '{"name":"World"}'
    assert "the only App here" in ran.err
    assert cli("enqueue", "greet", "name=World", "--quiet").err == ""
    assert conforms(cli("enqueue", "greet", "x", "--json").json, EnqueuedJob)


def test_by_name_flag_allows_enqueueing_a_task_that_the_app_does_not_define(cli: Cli, shop: SampleStore) -> None:
    refused = cli("enqueue", "billing.charge", "order_id=7")
    assert refused.status == 3
    assert "repeat the command with --by-name" in refused.err
    ran = cli("enqueue", "--by-name", "billing.charge", "order_id=7", "--queue", "billing")
    assert ran.status == 0
    assert "neither the task's name nor its arguments are checked" in ran.err
    row = shop.store.insights.job(UUID(ran.out.strip()).bytes)
    assert row is not None
    assert (row.task, row.args, row.queue) == ("billing.charge", '{"order_id":7}', "billing")
    assert cli("enqueue", "--by-name", "billing.charge", "7").status == 2


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "args"),
    [
        (["World"], '{"name":"World"}'),
        (["7"], '{"name":"7"}'),
        (["World", "3"], '{"name":"World","times":3}'),
        (["times=3", "World"], '{"name":"World","times":3}'),
        (["times:=3", "name=a=b"], '{"name":"a=b","times":3}'),
        (['{"name": "x", "times": 2}'], '{"name":"x","times":2}'),
        (["name=true"], '{"name":"true"}'),
    ],
)
def test_arguments_are_parsed_using_task_signature(cli: Cli, shop: SampleStore, words: list[str], args: str) -> None:
    assert args_of(shop, cli("enqueue", "tasks.greet", *words).out.strip()) == args


def test_nested_json_arguments_are_read_from_stdin(
    cli: Cli, shop: SampleStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    given = '{"order": {"number": 7}, "at": "2030-01-01"}'
    monkeypatch.setattr("sys.stdin", io.StringIO(given))
    job_id = cli("enqueue", "charge", "-").out.strip()
    assert args_of(shop, job_id) == '{"order":{"number":7},"at":"2030-01-01"}'


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "status", "said"),
    [
        (["gret", "x"], 3, "Did you mean tasks.greet?"),
        (["greet"], 2, "name"),
        (["greet", "x", "1", "2"], 2, "one argument too many"),
        (["greet", "nam=x"], 2, "nam"),
        (["greet", "x", "times=many"], 2, "times"),
        (["greet", "x", "name=y"], 2, "times"),
        (["greet", "name=x", "name=y"], 2, "given twice"),
        (["greet", "{broken"], 2, "not valid JSON"),
        (["greet", "x", "--priority", "hgih"], 2, "priority"),
        (["greet", "x", "--delay", "soon"], 2, "delay"),
        (["greet", "x", "--at", "someday"], 2, "at='someday' is not a time"),
        (["greet", "x", "--queue", "*"], 2, "queue"),
        (["greet", "x", "--unique", "{nothing}"], 2, "nothing"),
    ],
)
def test_invalid_input_is_rejected_without_enqueueing(
    cli: Cli, shop: SampleStore, words: list[str], status: int, said: str
) -> None:
    ran = cli("enqueue", *words)
    assert ran.status == status
    assert said in ran.err
    assert shop.store.insights.counts()[State.READY] == 0


def test_flags_set_delay_run_time_priority_and_queue(cli: Cli, shop: SampleStore) -> None:
    cli("enqueue", "greet", "x", "--delay", "5m", "--priority", "high", "--queue", "other")
    cli("enqueue", "greet", "x", "--at", "2999-01-01T00:00:00Z")
    late, delayed = cli("jobs", "ls", "--json").json["jobs"]
    assert (delayed["state"], delayed["priority"], delayed["queue"]) == ("scheduled", 2, "other")
    assert late["run_at"] == "2999-01-01T00:00:00Z"


def test_after_flag_accepts_a_prefix_of_the_parent_job_id(cli: Cli, shop: SampleStore) -> None:
    first = cli("enqueue", "greet", "x", "--tag", "customer=ada").out.strip()
    cli("enqueue", "greet", "y", "--after", first[:18])
    second, parent = cli("jobs", "ls", "--json").json["jobs"]
    assert (second["state"], parent["tags"]) == ("waiting", {"customer": "ada"})
    assert cli("enqueue", "greet", "x", "--tag", "customer").status == 2


def test_duplicate_unique_key_returns_existing_job(cli: Cli, shop: SampleStore) -> None:
    first = cli("enqueue", "greet", "x", "--unique", "once:{name}", "--json").json
    again = cli("enqueue", "greet", "x", "--unique", "once:{name}", "--json").json
    assert (again["id"], again["created"]) == (first["id"], False)
    refused = cli("enqueue", "greet", "x", "--unique", "once:{name}", "--on-conflict", "raise")
    assert refused.status == 4
    assert first["id"] in refused.err


def test_enqueue_fails_when_the_queue_is_closed_to_new_jobs(cli: Cli, shop: SampleStore) -> None:
    shop.store.close_queue("default", "ann", "moving")
    assert cli("enqueue", "greet", "x").status == 4


def test_task_name_is_accepted_unchecked_when_no_app_is_found(cli: Cli, shop: SampleStore, tmp_path: Path) -> None:
    (tmp_path / "tasks.py").unlink()
    ran = cli("enqueue", "other.task", "n=1", "text=x", "--queue", "far")
    assert ran.status == 0
    assert "neither the task's name nor its arguments are checked" in ran.err
    assert args_of(shop, ran.out.strip()) == '{"n":1,"text":"x"}'
    assert cli("enqueue", "other.task", "x").status == 2
    assert cli("enqueue", "other.task", "-A", "nowhere").status == 3


def test_waiting_for_the_result_times_out_with_status_124_when_no_worker_is_running(
    cli: Cli, shop: SampleStore
) -> None:
    shop.store.end_session(shop.session, "test")
    ran = cli("enqueue", "greet", "x", "--wait", "--timeout", "0.1")
    assert ran.status == 124
    assert ran.out == ""
    assert "start one: relet worker -q default" in ran.err
    assert "relet jobs why" in ran.err


def test_wait_timeout_does_not_become_the_timeout_of_the_job(cli: Cli, shop: SampleStore) -> None:
    assert cli("enqueue", "greet", "x", "--max-attempts", "2", "--wait", "--timeout", "0.01").status == 124
    (job,) = cli("jobs", "ls", "--json").json["jobs"]
    assert shop.store.insights.job(UUID(job["id"]).bytes).options == '{"max_attempts":2}'


def test_run_executes_task_in_process_and_prints_result(cli: Cli, shop: SampleStore) -> None:
    assert cli("run", "greet", "World").out == '"hello World"\n'
    found = cli("run", "charge", '{"order": {"number": 7}}', "--json").json
    assert found["result"] == 7
    assert [line["message"] for line in found["logs"]] == ["charging"]
    assert shop.store.insights.counts()[State.READY] == 0


def test_run_of_failing_task_exits_with_1_and_prints_traceback(cli: Cli, shop: SampleStore) -> None:
    ran = cli("run", "fail")
    assert ran.status == 1
    assert "tasks.py" in ran.err
    assert "ValueError: boom" in ran.err
    assert "geheim" not in ran.err


def test_run_command_requires_either_a_task_name_or_the_once_flag_but_not_both(cli: Cli, shop: SampleStore) -> None:
    assert cli("run").status == 2
    assert cli("run", "greet", "--once").status == 2


def test_number_on_the_command_line_is_stored_with_all_its_digits(cli: Cli, shop: SampleStore) -> None:
    job_id = cli("enqueue", "--by-name", "pay", "amount=12345678901234567.89", "--json").json["id"]
    assert args_of(shop, job_id) == '{"amount":12345678901234567.89}'
