"""Hostile names and payloads, and rows that were edited by hand.

Python and the CLI must treat such input alike, and a bad row must not stop a worker.
"""

import json
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import apsw
import psycopg
import pytest

from relet import State
from relet.errors import PayloadError, UsageError
from tests.crash import tasks
from tests.crash.harness import Harness
from tests.support.commands import run_command
from tests.support.waiting import until

ALLOWED = [
    "o'rders",
    '"; drop table relet.job; --',
    "'); delete from relet_job; --",
    "100% %s %(x)s {y}",
    "../../etc/passwd",
    "$1 :queue ?1 @p",
    "back\\slash",
    "🙂 é\u0301",
    "NULL",
    "q" * 63 + "a",
    "q" * 63 + "b",
    "Ω" * 64,
]
REFUSED = [
    "",
    " padded",
    "padded ",
    "two\nlines",
    "nul\0",
    "\x1b[2J",
    "turned\u202eback",
    "lone \ud800",
    "line\u2028separator",
    "x" * 10_000,
    "Ω" * 129,
]


@pytest.fixture
def cli(harness: Harness, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Iterator[Any]:
    """Provide a function that runs the CLI on the test's store and returns (exit status, stdout, stderr)."""
    monkeypatch.setenv("RELET_URL", harness.url)
    monkeypatch.chdir(harness.folder)

    def run(*words: str) -> tuple[int, str, str]:
        capsys.readouterr()
        status = run_command(*words)
        return status, *capsys.readouterr()

    yield run
    tasks.app.settings = tasks.app.settings.override({"url": harness.url})


def enqueue(cli: Any, *words: str) -> tuple[int, str, str]:
    found: tuple[int, str, str] = cli("enqueue", "-A", "tests.crash.tasks:app", "--url", tasks.app.url, *words)
    return found


# ── names ─────────────────────────────────────────────────────────────────────────────────────────────────────────────
@pytest.mark.slow
def test_unusual_queue_and_worker_names_are_accepted_by_the_python_api_and_the_cli(harness: Harness, cli: Any) -> None:
    made = [
        tasks.add.options(queue=name, unique=_template(name), tags={"t": name}).enqueue(n, 1)
        for n, name in enumerate(ALLOWED)
    ]
    for n, name in enumerate(ALLOWED):
        status, _, err = enqueue(cli, "add", f"a={n}", "b=2", f"--queue={name}")
        assert status == 0, err
        status, _, err = cli("queues", "pause", "--reason", name, "--", name)
        assert status == 0, err
        stats = tasks.app.queues[name].status()
        assert (stats.name, stats.ready, stats.pause_reason) == (name, 2, name)
        assert tasks.app.queues[name].resume()
        tasks.app.queues[name].close(name)
        assert tasks.app.queues[name].resume()
    listed = json.loads(cli("queues", "ls", "--json")[1])["queues"]
    assert sorted(queue["name"] for queue in listed) == sorted(ALLOWED)
    harness.worker(worker=ALLOWED[1])
    assert [job.result("45s") for job in made] == [n + 1 for n in range(len(ALLOWED))]
    until(lambda: harness.rows("select count(*) from relet.finished") == [(2 * len(ALLOWED),)])
    assert {row.worker for row in map(harness.row, made)} == {ALLOWED[1]}
    assert [harness.row(job).queue for job in made] == ALLOWED


def _template(name: str) -> str:
    """Escape the braces in `name`, because a key template uses braces for arguments."""
    return name.replace("{", "{{").replace("}", "}}")


def test_invalid_queue_names_are_rejected_by_the_python_api_and_the_cli(harness: Harness, cli: Any) -> None:
    for name in REFUSED:
        _assert_rejected_by_python_api(name)
        if name != name.strip():  # Commands trim the spaces that come with a pasted name.
            continue
        status, out, err = enqueue(cli, "add", "a=1", "b=1", f"--queue={name}")
        assert (status, out) == (2, ""), err
        assert "Traceback" not in err
        assert "\x1b" not in err
        assert cli("queues", "pause", "--", name)[0] == 2
    assert harness.rows("select count(*) from relet.job") == [(0,)]
    assert harness.rows("select count(*) from relet.queue") == [(0,)]


def _assert_rejected_by_python_api(name: str) -> None:
    calls: list[Any] = [
        lambda: tasks.add.options(queue=name).enqueue(1, 1),
        lambda: tasks.app.queues[name],
        lambda: tasks.app.enqueue_by_name(name * 2, {}),
        lambda: tasks.app.worker(worker=name if name == name.strip() else "\n"),
        lambda: tasks.add.options(tags={"t": name}).enqueue(1, 1),
        lambda: tasks.add.options(requires={"gpu": name}).enqueue(1, 1),
        lambda: tasks.app.task(name=name * 2)(_template),
    ]
    for number, call in enumerate(calls):
        with pytest.raises(UsageError):
            assert call() is None, f"call {number} accepted {name!r}"


def test_asterisk_is_rejected_as_queue_name(harness: Harness, cli: Any) -> None:
    with pytest.raises(UsageError):
        tasks.add.options(queue="*").enqueue(1, 1)
    assert enqueue(cli, "add", "a=1", "b=1", "--queue=*")[0] == 2


# ── payloads ──────────────────────────────────────────────────────────────────────────────────────────────────────────
def _nested(depth: int) -> Any:
    value: Any = 1
    for _ in range(depth):
        value = [value]
    return value


SUPPORTED_PAYLOADS: list[Any] = [
    *(-0.0, 2**53 + 1, -(2**63), 2**63 - 1, 1e308, 5e-324, 0.1 + 0.2, "🙂\u2028\x7f", "", {"": ""}, [], None, True),
    *(_nested(98), "x" * 250_000, {"__class__": "os.system", "$type": "x"}, "'); drop table relet.job; --"),
]
UNSUPPORTED_PAYLOADS: list[tuple[Any, str]] = [
    (float("nan"), "NaN"),
    (float("inf"), "Infinity"),
    (float("-inf"), "-Infinity"),
    (1e400, "1e400"),
    (2**63, str(2**63)),
    (-(2**63) - 1, str(-(2**63) - 1)),
    (10**5000, "1" + "0" * 5000),
    ("nul \0", '"nul \\u0000"'),
    ("lone \ud800", '"lone \\ud800"'),
    ({"\0": 1}, '{"\\u0000": 1}'),
    (_nested(101), "[" * 101 + "]" * 101),
    ("x" * 300_000, '"' + "x" * 300_000 + '"'),
]


def test_supported_payloads_round_trip_exactly(harness: Harness) -> None:
    harness.worker()
    made = [tasks.echo.enqueue(value) for value in SUPPORTED_PAYLOADS]
    for value, job in zip(SUPPORTED_PAYLOADS, made, strict=True):
        back = job.result("45s")
        assert (back, type(back)) == (value, type(value))
        assert isinstance(value, dict) or repr(back) == repr(value), "to the last bit; members come sorted"


def test_unsupported_payloads_are_rejected_before_writing(harness: Harness, cli: Any) -> None:
    for value, text in UNSUPPORTED_PAYLOADS:
        with pytest.raises(PayloadError, match="Nothing was written"):
            tasks.echo.enqueue(value)
        with pytest.raises(PayloadError, match="call 1"):
            tasks.app.enqueue_many([tasks.echo.call(1), tasks.echo.call(value), tasks.echo.call(2)])
        with pytest.raises(UsageError):
            tasks.app.enqueue_by_name("nobody.knows", {"value": value})
        if len(text) < 100_000:
            status, out, err = enqueue(cli, "echo", f"value:={text}")
            assert (status, out) == (2, ""), f"{text[:50]}: {err}"
            assert "Traceback" not in err
    assert harness.rows("select count(*) from relet.job") == [(0,)]


def test_cli_rejects_duplicate_json_key(harness: Harness, cli: Any) -> None:
    status, _, err = enqueue(cli, "add", '{"a": 1, "b": 2, "a": 3}')
    assert status == 2, "which of the two was meant?"
    assert "twice" in err
    assert enqueue(cli, "echo", 'value:={"x": 1, "x": 2}')[0] == 2


@pytest.mark.slow
def test_enqueue_many_accepts_any_batch_size_and_enqueues_nothing_if_one_call_is_invalid(harness: Harness) -> None:
    assert tasks.app.enqueue_many([]) == []
    assert len(tasks.app.enqueue_many([tasks.add.call(1, 1)])) == 1
    calls = [tasks.add.call(n, 1) for n in range(20_000)]
    assert len(tasks.app.enqueue_many(calls)) == 20_000
    bad: list[Any] = [*calls[:500], tasks.add.call("x", 1)]  # type: ignore[arg-type]  that is the mistake
    with pytest.raises(PayloadError, match="call 500"):
        tasks.app.enqueue_many(bad)
    assert harness.rows("select count(*) from relet.job") == [(20_001,)]


# ── rows edited by hand ──
def assert_valid_job_still_runs(harness: Harness) -> None:
    """Assert that the worker still runs a valid job and has reported no internal error."""
    first = tasks.add.enqueue(1, 1)
    assert first.result("45s") == 2
    assert not harness.events_named("worker.defect")


def test_task_name_edited_in_the_database_cannot_make_a_worker_call_an_arbitrary_function(
    harness: Harness, tmp_path: Path
) -> None:
    file = tmp_path / "owned"
    job = tasks.touch.enqueue(str(file))
    arguments = json.dumps({"command": f"touch {file}", "file": str(file)})
    for table, column in (("job", "id"), ("ready", "job_id")):
        harness.rows(f"update relet.{table} set task = 'os.system' where {column} = {_literal(harness, job)}")
    harness.rows(f"update relet.job set args = '{arguments}'")
    harness.worker()
    assert_valid_job_still_runs(harness)
    row = harness.row(job)
    assert (row.state, row.epoch) == (State.READY, 0), "no worker has this task"
    assert not file.exists()
    assert any("os.system" in line for line in tasks.app.why(job.id))


def _literal(harness: Harness, job: Any) -> str:
    return f"x'{job.id.hex}'" if harness.engine == "sqlite" else f"'{job.id}'"


BAD_ARGS = (
    *("", "null", "[]", "{", '{"a": 1}', '{"a": "x", "b": 1}'),
    *("gASVBQAAAAAAAABLBS4=", "[" * 10_000),
)


def test_job_with_corrupt_stored_arguments_fails_without_affecting_other_jobs(harness: Harness) -> None:
    made = tasks.app.enqueue_many([tasks.add.call(1, 2) for _ in BAD_ARGS])
    for job, args in zip(made, BAD_ARGS, strict=True):
        harness.rows(f"update relet.job set args = '{args}' where id = {_literal(harness, job)}")
    harness.worker()
    assert_valid_job_still_runs(harness)
    assert {(row.state, row.epoch) for row in map(harness.ended, made)} == {(State.DEAD, 1)}
    found = harness.store.insights.dead_letters([job.id.bytes for job in made]).values()
    assert len(found) == len(made)
    assert all("PayloadError" in dead.error or "argument" in dead.error for dead in found)


BAD_OPTIONS = ("", "{", "[]", "7", '{"max_attempts": "many"}', '{"timeout_us": -5}')


@pytest.mark.slow
def test_job_with_corrupt_stored_options_does_not_block_other_jobs(harness: Harness) -> None:
    made = tasks.app.enqueue_many([tasks.add.call(1, 2) for _ in BAD_OPTIONS])
    for job, options in zip(made, BAD_OPTIONS, strict=True):
        harness.rows(f"update relet.job set options = '{options}' where id = {_literal(harness, job)}")
    harness.skip_check = "the rows were made wrong on purpose"
    harness.worker()
    assert_valid_job_still_runs(harness)
    rows = [harness.ended(job) for job in made]
    assert {row.state for row in rows} <= {State.DEAD, State.SUCCEEDED}
    assert all(row.epoch <= 3 for row in rows)


@pytest.mark.slow
@pytest.mark.parametrize("needs", ["{", '{"a": 1}'], ids=range(2))
def test_job_with_corrupt_worker_requirements_does_not_block_other_jobs(harness: Harness, needs: str) -> None:
    """Either the database rejects the value, or the worker skips the job."""
    job = tasks.add.options(requires={"gpu": "a100"}).enqueue(1, 2)
    with suppress(apsw.ConstraintError, apsw.SQLError, psycopg.errors.IntegrityError, psycopg.errors.DataError):
        harness.rows(f"update relet.ready set needs = '{needs}'")
        harness.skip_check = "the rows were made wrong on purpose"
    harness.worker()
    assert_valid_job_still_runs(harness)
    assert harness.row(job).epoch == 0


BAD_NUMBERS = (
    *("ready set flags = 32767", "ready set epoch = -5", "ready set attempt = 32000", "ready set suspicions = 32000"),
    *("ready set ready_at = -9223372036854775808", "ready set rank = -2000000000"),
    *("job set priority = 2000000000", "job set created_at = 9223372036854775807"),
)


@pytest.mark.slow
def test_job_with_an_out_of_range_number_in_the_database_does_not_block_other_jobs(harness: Harness) -> None:
    made = tasks.app.enqueue_many([tasks.add.call(1, 2) for _ in BAD_NUMBERS])
    for job, change in zip(made, BAD_NUMBERS, strict=True):
        key = "id" if change.startswith("job") else "job_id"
        harness.rows(f"update relet.{change} where {key} = {_literal(harness, job)}")
    harness.skip_check = "the rows were made wrong on purpose"
    harness.worker()
    assert_valid_job_still_runs(harness)


@pytest.mark.slow
@pytest.mark.parametrize("column", ["suspicions", "attempt", "ready_at", "flags"])
def test_numeric_column_rejects_text(harness: Harness, column: str) -> None:
    """Text in a numeric column would stop every worker that reads it, so the database must reject it."""
    tasks.add.enqueue(1, 2)
    with pytest.raises((apsw.ConstraintError, psycopg.errors.DataError)):
        harness.rows(f"update relet.ready set {column} = 'many'")


def test_queue_entry_whose_job_row_was_deleted_does_not_block_other_jobs(harness: Harness) -> None:
    tasks.add.enqueue(1, 2)
    harness.rows("delete from relet.job")
    harness.skip_check = "the rows were made wrong on purpose"
    harness.worker()
    assert_valid_job_still_runs(harness)
