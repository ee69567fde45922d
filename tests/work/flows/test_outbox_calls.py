"""A call that waits in an outbox acts as a direct call would have: on events, on debouncing and on duplicates."""

import pytest

from relet import Flow, Reject
from relet.errors import NotFound
from relet.operations.short_ids import resolve_job_id
from relet.store.port.inbox import OutboxEntry
from tests.support.units import DAY, SECOND
from tests.work.flows.conftest import postgres_in_ci
from tests.work.flows.test_event_retention import events_after_pruning

pytestmark = postgres_in_ci


class Outbox:
    """Holds calls until `relay`. A second passes before and after each."""

    def __init__(self, t, store):
        self._t = t
        self._store = store
        self._entries = {}

    def enqueue(self, task, *args, clock_error_us=0):
        job = task._new_job(self._t.app.ids.job(), args, {})
        self._put(clock_error_us, jobs=[job])
        return self._t.app.job(job.id.hex())

    def emit(self, name, value):
        self._put(0, event=self._t.app._build_event(name, value, "", None))

    def relay(self):
        assert self._store.enqueue_relayed(self._entries)

    def _put(self, clock_error_us, **call):
        self._t.clock.advance(SECOND)
        self._entries[self._t.app.ids.job().hex()] = OutboxEntry(**call, made_at=self._t.clock.now() + clock_error_us)
        self._t.clock.advance(SECOND)


@pytest.fixture
def outbox(t, bed):
    return Outbox(t, bed.open())


@pytest.fixture
def wait(app):
    @app.task
    def wait(flow: Flow) -> str | None:
        return flow.wait_for("paid", str, timeout="1s")

    return wait


@pytest.fixture
def echo(app):
    @app.task
    def echo(text: str) -> str:
        return text

    return echo


def result(t, job):
    t.run_until_idle(skip_ahead=True)
    return job.result(0.01)


@pytest.mark.parametrize("way", ["wait_for", "after a step", "each", "child"])
def test_flow_receives_the_event_between_its_call_and_its_relay(app, wait, t, outbox, way):
    @app.task
    def order(flow: Flow) -> str | None:
        if way == "each":
            return " ".join(text for _, text in flow.each("paid", str, idle="1s"))
        if way == "child":
            return flow.run(wait.call(), share_events=True)
        if way == "after a step":
            flow.step(list, name="begin")
        return flow.wait_for("paid", str, timeout="1s")

    app.emit("paid", "before")
    job = outbox.enqueue(order)
    app.emit("paid", "between", idempotency_key=7)
    outbox.relay()

    assert result(t, job) == "between"


def test_events_in_the_outbox_reach_only_the_flows_before_them(app, wait, t, outbox):
    earlier = outbox.enqueue(wait, clock_error_us=DAY)
    outbox.emit("paid", "relayed")
    later = outbox.enqueue(wait)
    app.emit("unrelated")
    outbox.relay()

    assert (result(t, earlier), result(t, later)) == ("relayed", None)


def test_rerun_does_not_repeat_the_event_of_a_flow_that_ended_before_the_relay(app, t, outbox):
    @app.task(unique="all", rerun=True)
    def chat(flow: Flow) -> list[str]:
        return [text for _, text in flow.each("message", str, idle="1s")]

    first = chat.enqueue()
    second = outbox.enqueue(chat)
    app.emit("message", "hello")
    assert result(t, first) == ["hello"]
    outbox.relay()

    assert result(t, second) == []


def test_event_from_before_the_relay_is_kept_for_its_flow_but_not_for_a_copy(app, wait, t, bed, outbox):
    app.emit("before")
    job = outbox.enqueue(wait.options(delay="3d"))
    app.emit("paid", "between")
    outbox.relay()

    assert events_after_pruning(t, bed) == ["paid"]
    assert result(t, job) == "between"
    assert result(t, app.jobs.again(job.id)) is None


@pytest.mark.parametrize(
    "options", [{"debounce": "1m"}, {"rerun": True}, {"on_conflict": "replace"}, {"on_conflict": "supersede"}], ids=str
)
@pytest.mark.parametrize("calls", ["outbox direct", "direct outbox direct", "direct outbox", "outbox direct outbox"])
def test_last_call_decides_the_arguments(app, echo, t, outbox, options, calls):
    task = echo.options(unique="all", **options)
    for number, way in enumerate(calls.split()):
        outbox.enqueue(task, str(number)) if way == "outbox" else task.enqueue(str(number))
    outbox.relay()

    assert [job.args["text"] for job in app.jobs.list(pending=True)] == [str(number)]


def test_calls_in_the_outbox_keep_their_order_whatever_their_clocks_say(echo, t, outbox):
    task = echo.options(unique="all", debounce="1m")
    for number in range(3):
        job = outbox.enqueue(task, str(number), clock_error_us=-number * DAY)
        outbox.relay()

    assert result(t, job) == "2"


@pytest.mark.parametrize("key", ["idempotency_key", "unique"])
def test_id_of_a_duplicate_leads_to_the_first_job_until_that_is_deleted(app, echo, t, bed, outbox, key):
    texts = ("first", "again" if key == "unique" else "first")
    first, again = (outbox.enqueue(echo.options(**{key: "7"}), text) for text in texts)
    outbox.relay()
    children = [echo.options(after=again).enqueue("child"), outbox.enqueue(echo.options(after=again), "child")]
    outbox.relay()

    assert [child.state for child in children] == ["waiting", "waiting"]
    assert [result(t, job) for job in (again, *children)] == ["first", "child", "child"]
    assert (again.info().id, len(again.attempts), len(again.children)) == (first.id, 1, 2)
    assert resolve_job_id(bed.open(), str(again.id)) == str(first.id)

    app.jobs.delete(first.id)
    assert bed.rows("select key from relet.idempotency_key") == []
    with pytest.raises(NotFound):
        again.info()


def test_handle_of_a_duplicate_retries_and_cancels_the_first_job(app, t, outbox):
    @app.task
    def fail() -> None:
        raise Reject

    first, again = (outbox.enqueue(fail.options(idempotency_key=7)) for _ in range(2))
    outbox.relay()
    t.run_until_idle()

    again.retry()
    assert (first.state, again.cancel(), first.state) == ("ready", True, "cancelled")
