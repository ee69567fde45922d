"""A run whose result can no longer count stops, instead of working beside its retry."""

import asyncio
import runpy
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from threading import Event

import pytest
from asgiref.sync import sync_to_async

from relet import App, AsyncFlow, Context, Flow, current
from relet.errors import Halted, LeaseLost, StepFailed
from tests.support.apps import app_with
from tests.support.sqlite import put_database
from tests.support.waiting import WAIT_SECONDS, until


@pytest.fixture
def app(tmp_path) -> Iterator[App]:
    put_database(tmp_path / "jobs.db")
    with app_with(f"sqlite:///{tmp_path}/jobs.db", cancel_grace="20ms", poll="20ms") as app:
        yield app


class Mailer:
    """Work that hangs in a library until the test lets it go on."""

    def __init__(self) -> None:
        self.began = Event()
        self.answered = Event()
        self.ended = Event()
        self.done: list[str] = []

    def send(self) -> None:
        try:
            self.began.set() or self.answered.wait(WAIT_SECONDS)
            self.done.append("mail")
        except Halted:
            self.done.append("halted")
            raise
        finally:
            self.ended.set()

    def finish(self) -> list[str]:
        self.answered.set()
        assert self.ended.wait(WAIT_SECONDS)
        return self.done


def plain(app, send, **options):
    @app.task(**options)
    def work() -> None:
        send()

    return work


def in_to_thread(app, send):
    @app.task
    async def work() -> None:
        await asyncio.to_thread(send)

    return work


def in_sync_to_async(app, send):
    @app.task
    async def work() -> None:
        await sync_to_async(send)()

    return work


def in_step(app, send):
    @app.task
    def work(flow: Flow) -> None:
        flow.step(send, name="send")

    return work


def in_step_of_async_flow(app, send):
    @app.task
    async def work(flow: AsyncFlow) -> None:
        await flow.step(send, name="send")

    return work


def in_thread_of_async_step(app, send):
    step = in_to_thread(app, send)

    @app.task
    async def outer(flow: AsyncFlow) -> None:
        await flow.step(step.call())

    return outer


@pytest.mark.parametrize(
    "declare", [plain, in_to_thread, in_sync_to_async, in_step, in_step_of_async_flow, in_thread_of_async_step]
)
def test_thread_of_a_cancelled_job_is_halted_after_its_grace(app: App, declare):
    mailer = Mailer()
    job = declare(app, mailer.send).enqueue()
    with app.worker():
        assert mailer.began.wait(WAIT_SECONDS)
        job.cancel()
        until(lambda: job.state == "cancelled")
        assert mailer.finish() == ["halted"]


def test_thread_of_a_background_task_outlives_the_cancelled_job_that_started_it(app: App):
    shared = Mailer()
    kept = []

    @app.task
    async def work() -> None:
        kept.append(asyncio.create_task(asyncio.to_thread(shared.send)))
        with suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
        await asyncio.to_thread(shared.ended.wait, WAIT_SECONDS)  # The job outlasts its grace, and is given up.

    job = work.enqueue()
    with app.worker():
        assert shared.began.wait(WAIT_SECONDS)
        job.cancel()
        until(lambda: job.state == "cancelled")
        assert shared.finish() == ["mail"]


def test_shared_call_of_cancelled_items_is_halted(app: App):
    mailer = Mailer()

    @app.chunk_task(size=2, wait="10s")
    def send(readers: list[int]) -> None:
        mailer.send()

    jobs = [send.enqueue(reader) for reader in range(2)]
    with app.worker():
        assert mailer.began.wait(WAIT_SECONDS)
        for job in jobs:
            job.cancel()
        until(lambda: all(job.state == "cancelled" for job in jobs))
        assert mailer.finish() == ["halted"]


@pytest.mark.slow
def test_continuous_routine_is_halted_when_its_worker_stops(app: App):
    mailer = Mailer()

    @app.routine(continuous=True)
    def send() -> None:
        mailer.send()

    with app.worker(grace=0):
        assert mailer.began.wait(WAIT_SECONDS)
    assert mailer.finish() == ["halted"]


@pytest.mark.slow
def test_step_is_halted_at_its_timeout(app: App):
    mailer = Mailer()
    send = plain(app, mailer.send, timeout="500ms", max_attempts=1)

    @app.task
    def campaign(flow: Flow) -> list[str]:
        with suppress(StepFailed):
            flow.step(send.call())
        return flow.step(mailer.finish, name="finish")

    with app.worker():
        assert campaign.enqueue().result(WAIT_SECONDS) == ["halted"]


REPORTS = {
    "progress": lambda ctx: ctx.progress(50),
    "checkpoint": lambda ctx: ctx.checkpoint(1),
    "lease": lambda ctx: ctx.lease.check(),
}


@pytest.mark.parametrize("declare", [plain, in_to_thread, in_step_of_async_flow])
@pytest.mark.parametrize("report", REPORTS)
def test_report_of_a_run_that_was_given_up_raises(app: App, declare, report):
    mailer = Mailer()

    def send() -> None:
        try:
            mailer.began.set()
        finally:  # The thread is not halted here.
            mailer.answered.wait(WAIT_SECONDS)
            try:
                REPORTS[report](current())
            except LeaseLost:
                mailer.done.append("refused")
            mailer.ended.set()

    job = declare(app, send).enqueue()
    with app.worker():
        assert mailer.began.wait(WAIT_SECONDS)
        job.cancel()
        until(lambda: job.state == "cancelled")
        assert mailer.finish() == ["refused"]


def test_function_may_report_and_return_during_its_grace(app: App):
    timed_out = Event()

    @app.task(timeout="10ms")
    def slow(ctx: Context) -> str:
        timed_out.wait(WAIT_SECONDS)
        for report in REPORTS.values():
            report(ctx)
        return "done"

    with app.worker(cancel_grace="1h", emit=lambda event, **_: event == "job.timeout" and timed_out.set()):
        assert slow.enqueue().result(WAIT_SECONDS) == "done"


@pytest.mark.slow
@pytest.mark.skipif(not Path("/proc/self/task").exists(), reason="Only Linux lists the descendants of a process.")
def test_programs_of_a_shell_are_killed_with_the_run(app: App, tmp_path):
    began, ended = tmp_path / "began", Event()

    @app.task
    def convert() -> None:
        try:  # The call ends only when `sleep` has closed its output.
            subprocess.run(["sh", "-c", f"(touch {began}; sleep 600) | cat"], capture_output=True, check=True)
        finally:
            ended.set()

    job = convert.enqueue()
    with app.worker():
        until(began.exists)
        job.cancel()
        assert ended.wait(WAIT_SECONDS)


@pytest.mark.slow
def test_process_that_an_async_task_runs_in_a_thread_is_killed(app: App):
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(WAIT_SECONDS)
        program = f"import socket; socket.create_connection({server.getsockname()}).recv(1)"

        @app.task
        async def convert() -> None:
            await asyncio.to_thread(subprocess.run, [sys.executable, "-c", program], check=True)

        job = convert.enqueue()
        with app.worker(), server.accept()[0] as connection:
            connection.settimeout(WAIT_SECONDS)
            job.cancel()
            assert connection.recv(1) == b""


def test_thread_that_cannot_be_halted_is_logged(app: App, tmp_path, caplog):
    mailer, file = Mailer(), tmp_path / "mail.py"
    file.write_text("def send_through(send):\n    send()\n")
    send_through = runpy.run_path(str(file))["send_through"]
    file.unlink()

    job = plain(app, lambda: send_through(mailer.send)).enqueue()
    with app.worker():
        assert mailer.began.wait(WAIT_SECONDS)
        job.cancel()
        until(lambda: "cannot be stopped with Halted, because its source file is missing" in caplog.text)
        assert mailer.finish() == ["mail"]
