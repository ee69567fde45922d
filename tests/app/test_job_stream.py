"""Read a job's text with `job.stream` and `job.astream`, while a real worker writes it."""

import asyncio
import json
import threading
from contextlib import closing
from uuid import uuid4

import pytest

from relet import App, Context, Reject, Snooze
from relet.errors import NotFound, UsageError
from relet.job.stream import BEFORE_FIRST_ROW
from relet.settings import Settings
from relet.store.port.streams import STREAM_PAGE, StreamPosition
from relet.store.postgres.open import migrate_postgres
from relet.store.sqlite.tx import SqliteTx
from relet.testing import relet_test
from tests.support.streams import final_page, page_of, read_until
from tests.support.waiting import WAIT_SECONDS, until


def speaking(app):
    @app.task
    def speak(ctx: Context, pieces: list[str], times: int = 1) -> None:
        for piece in pieces * times:
            ctx.stream(piece)

    return speak


def test_reader_gets_text_and_progress_while_the_job_runs_but_no_log_or_error(app):
    seen = threading.Event()

    @app.task
    def answer(ctx: Context) -> None:
        ctx.log("internal")
        ctx.stream("password=")
        ctx.progress(50, "thinking")
        assert seen.wait(WAIT_SECONDS)
        ctx.stream("hunter2")
        raise Reject("internal")

    job = answer.enqueue()
    stream = job.stream()
    events = [next(stream)]
    with app.worker():
        while events[-1].kind != "progress":
            events.append(next(stream))
        assert (page_of(events), events[-1].percent, events[-1].text) == ("password=", 50, "thinking")
        seen.set()
        events += stream
    assert page_of(events) == final_page(job, events) == "password=hunter2"
    assert (events[0].kind, events[-1].kind, events[-1].text) == ("idle", "end", "dead")
    assert b"internal" not in b"".join(event.sse for event in events)
    assert [line.message for line in job.logs] == ["internal"]


def test_slow_and_departed_readers_hold_up_nobody_and_have_nothing_buffered(app):
    job = speaking(app).enqueue(["a", "b"])
    waits = app._shared_store.stream_watcher._waits

    async def page(events):
        return page_of([event async for event in events])

    async def watch():
        slow = job.astream()
        await anext(slow)
        departed, *pages = (asyncio.create_task(page(job.astream())) for _ in range(20))
        await asyncio.to_thread(until, lambda: len(waits) == 20)
        departed.cancel()
        await asyncio.wait([departed])
        assert len(waits) == 19
        with app.worker():
            return {*await asyncio.gather(*pages), await page(slow)}

    assert asyncio.run(watch()) == {"ab"}
    assert not waits


def test_one_statement_serves_any_number_of_idle_readers(monkeypatch):
    with App("sqlite:///:memory:") as app:
        speak = speaking(app)
        jobs = app.enqueue_many(speak.call([]) for _ in range(50))
        statements, run = [], SqliteTx.all
        monkeypatch.setattr(SqliteTx, "all", lambda tx, name, /, **p: statements.append(name) or run(tx, name, **p))
        news = app._shared_store._stream_news([StreamPosition(job.id.bytes, 0, BEFORE_FIRST_ROW, -1) for job in jobs])
        assert (news, statements) == ({}, ["stream_news"])


@pytest.mark.slow
def test_stream_of_several_pages_is_complete_before_its_end(app):
    @app.task
    def count(ctx: Context) -> None:
        for n in range(2 * STREAM_PAGE):
            ctx.stream(f"{n} ")
            ctx.checkpoint(0)  # This closes the row.

    job = count.enqueue()
    with app.worker():
        job.result(WAIT_SECONDS)
    assert len(list(job.stream())) > 2
    assert final_page(job) == "".join(f"{n} " for n in range(2 * STREAM_PAGE))


def test_no_text_can_forge_an_event():
    app = App()
    text = "a\n\nevent: end\ndata: {}\r\rid: 9\r\n\r\n\u2028🙂"
    speak = speaking(app)
    with app.inline():
        event, _ = speak.enqueue([text]).stream()
    cursor, kind, data, blank = event.sse.splitlines()
    assert (cursor, kind, blank) == (f"id: {event.cursor}".encode(), b"event: text", b"")
    fields = json.loads(data.removeprefix(b"data: "))
    assert fields["text"] == speak.run_now([text]).streamed == text
    assert (fields["replaces"], fields["cut"]) == (True, False)


@pytest.mark.parametrize(("piece", "times", "kept"), [("€€", 500, 666), ("ab", 1000, 2000), ("ab", 1001, 2000)])
def test_part_is_cut_at_max_payload_and_the_job_goes_on(piece, times, kept):
    app = App(settings=Settings.load({"max_payload": 2000}))
    speak = speaking(app)
    with app.inline():
        text, end = speak.enqueue([piece], times).stream()
    assert (text.text, text.cut, end.text) == ((piece * times)[:kept], kept < 2 * times, "succeeded")


def test_bad_cursor_is_refused_before_the_response_begins():
    app = App()
    speak = speaking(app)
    with relet_test(app):
        job, other = speak.enqueue([]), speak.enqueue([])
        own, foreign = (next(each.stream()).cursor for each in (job, other))
        for cursor in ("null", foreign, f"{own}\n", own + "9" * 5000, f"{own[:8]}-0-9999999999-0", 7):
            for method in (job.stream, job.astream):
                with pytest.raises(UsageError, match="not a valid cursor") as raised:
                    method(after=cursor)
                assert len(str(raised.value)) < 400
        with pytest.raises(UsageError, match="ahead of this job"):
            next(job.stream(f"{own[:8]}-5-1-1"))


def test_piece_that_is_no_text_is_refused_with_advice():
    app = App()

    @app.task
    def answer(ctx: Context) -> None:
        ctx.stream(None)

    with pytest.raises(UsageError, match="piece or"):
        answer.run_now()


def test_reader_of_a_missing_or_uncommitted_job_does_not_wait_forever(app):
    speak = speaking(app)
    with pytest.raises(NotFound):
        next(app.job(uuid4()).stream())
    with app.transaction(), pytest.raises(UsageError, match="transaction open"):
        list(speak.enqueue([]).stream())


def test_text_is_deleted_with_its_job(app):
    @app.task
    def answer(ctx: Context) -> None:
        ctx.stream("private")
        raise Reject

    job = answer.enqueue()
    waiting = job.stream()
    next(waiting)
    with app.worker():
        assert page_of(job.stream()) == "private"
    app.dead.delete(job.id)
    with pytest.raises(NotFound):
        next(waiting)


@pytest.mark.slow
def test_reader_outlasts_a_restart_of_the_database(own_pg):
    restarted = threading.Event()
    migrate_postgres(url := own_pg.url(own_pg.create_database()))
    with App(url) as app:

        @app.task
        def answer(ctx: Context) -> None:
            ctx.stream("before")
            assert restarted.wait(WAIT_SECONDS)
            ctx.stream(" after")

        with app.worker(), closing(answer.enqueue().stream()) as stream:
            events = read_until(stream, "before")
            own_pg.kill()
            reader = threading.Thread(target=events.extend, args=[stream])
            reader.start()
            until(lambda: app._shared_store.stream_watcher.is_failing)
            restarted.set()
            own_pg.start()
            reader.join(WAIT_SECONDS)
        assert (page_of(events), events[-1].text) == ("before after", "succeeded")


def test_idle_reader_does_not_scan_the_log_of_its_job():
    app = App()

    @app.task
    def chatter(ctx: Context, lines: int) -> None:
        ctx.stream("a")
        for _ in range(lines):
            ctx.log("line")
        raise Snooze("1h")

    def steps_of_poll(job):
        steps = []
        with app._shared_store.use() as store, store._db.long_transaction() as tx:
            connection = tx.connection
        connection.set_progress_handler(lambda: bool(steps.append(1)), 1)
        assert not app._shared_store._stream_news([StreamPosition(job.id.bytes, 1, BEFORE_FIRST_ROW + 1, -1)])
        connection.set_progress_handler(None, 1)
        return len(steps)

    with relet_test(app) as t:
        control, talkative = chatter.enqueue(1), chatter.enqueue(1000)
        t.run_until_idle()
        assert 2 * steps_of_poll(control) > steps_of_poll(talkative) > 0
