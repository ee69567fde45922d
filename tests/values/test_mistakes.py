"""A value that would drop or mistime jobs is refused. Its error, like that of a wrong guess, gives the right spelling."""

from collections.abc import Callable
from datetime import UTC, datetime

import pytest

from relet import App, Breaker, Limit, Retry
from relet.errors import PayloadError, ReletError
from relet.testing import Harness
from tests.values.plausible import SOON
from tests.work.flows.conftest import one_engine

LATER = datetime.fromtimestamp(SOON, UTC)


def ship(order: int = 1, **extra: object) -> None: ...


def arrive(eta: int, **extra: object) -> None: ...


MISTAKES: dict[str, Callable[[App], object]] = {
    "expires='1d1h'": lambda app: app.task(expires="1h")(ship).options(delay="1d").enqueue(),
    "deadline='11m'": lambda app: app.task(ship).options(deadline="1m", at=LATER).enqueue(),
    "expires='3m'": lambda app: app.task(expires="1m", unique="{order}", debounce="2m")(ship),
    "expires='11m'": lambda app: app.enqueue_by_name("elsewhere", {}, expires="1m", at=LATER),
    "unique='{order}'": lambda app: app.task(unique="input.order")(ship),
    "f'{order}'": lambda app: app.task(ship).options(idempotency_key="private:{order}"),
    "outage=10": lambda app: app.task(retry=Retry(outage=True))(ship),
    "per='{order}'": lambda app: app.task(limits=[Limit("api", rate="5/s", per="minute")])(ship),
    "only=(OSError": lambda app: app.breaker("stripe", Breaker(only="OSError")),
    "Breaker(failures=5)": lambda app: app.queue("mail", breaker=True),
    "once for each task": lambda app: app.on_dead(["ship", "arrive"]),
    "name one queue": lambda app: app.task(queue="mail,default")(ship),
    "'mail default', which": lambda app: app.worker(queues="mail default"),
    "'default:5', which": lambda app: app.worker(queues="default:5"),
    "mail=5,default": lambda app: app.worker(queues='["mail", "sms"]'),
    "pause(until='10m')": lambda app: app.queues["mail"].pause("10m"),
    "resume()": lambda app: app.schedules.upsert("a", app.task(ship).call(), every="1h").pause("10m"),
    "options(delay=…)": lambda app: app.task(ship).enqueue(countdown=60),
    "options(at=…)": lambda app: app.task(ship).enqueue(eta=LATER),
    "run at once": lambda app: app.task(ship).options(delay="1h")(),
    "Write at=": lambda app: app.task(ship).options(delay=SOON),
    "on=(OSError": lambda app: Retry(on="OSError"),
    "Add rate=": lambda app: Limit("plan", concurrency=4, units="{order}"),
    "max_attempts=1000": lambda app: app.task(ship).options(max_attempts=float("inf")),
    "open(until='10m')": lambda app: app.breaker("stripe").open("10m"),
    "args={}": lambda app: app.jobs.cancel(task="doubtful", args={}),
}


@one_engine
@pytest.mark.parametrize("advice", MISTAKES)
def test_mistake_is_refused_before_it_changes_anything(app: App, t: Harness, advice: str):
    with pytest.raises(ReletError) as raised:
        MISTAKES[advice](app)

    assert advice in str(raised.value)
    assert "private" not in str(raised.value)
    assert app.jobs.list() == []
    assert not any(queue.paused for queue in app.queues.list())


@one_engine
def test_intended_values_are_accepted(app: App, t: Harness, caplog):
    task = app.task(expires="1h", unique="nightly-order", queue="default mail")(ship)
    task.options(delay="1d").options(expires="2d").enqueue()
    task.options(unique="order:17", order="17", fair_by="order.eu", idempotency_key='{"order": 1}').enqueue()
    task.options(unique="day", fair_by="1h").enqueue(eta="tomorrow")
    task.options(timeout=10**9, deadline=2**31)()
    app.worker(queues="default mail,tenant:5")
    app.task(retry=Retry(backoff=[1, 5, 30]), max_attempts=4)(arrive).enqueue(eta=5)
    for retry in (Retry(2, first="1h"), Retry(first="1h", backoff="fixed"), Retry(first="1h", cap="1d")):
        app.task(retry=retry, breaker=Breaker(cool=0.5))(arrive)
    app.task(retry=Retry(4, backoff=[1, 5, 30]), max_attempts=1)(arrive)
    app.task(retry=True, at_most_once=True, max_attempts=3)(arrive)
    app.schedules.upsert_by_name("local", "elsewhere", {}, cron="0 6 * * *", tz="Europe/Oslo")
    app.schedules.upsert_by_name("daily", "elsewhere", {}, every="1d")
    app.queues["mail"].pause("503")
    app.queues["mail"].pause("10m", until="10m")

    assert caplog.messages == []


@one_engine
def test_list_of_waits_is_used_whole_unless_the_attempts_are_stated(app: App, t: Harness):
    def fail() -> None:
        raise KeyError

    policies = {"omitted": Retry(backoff=[1, 5, 30, 60]), "stated": Retry(2, backoff=[1, 5, 30, 60])}
    jobs = [app.task(name=name, retry=retry)(fail).enqueue() for name, retry in policies.items()]
    t.run_until_idle(skip_ahead=True)

    assert [len(job.attempts) for job in jobs] == [5, 2]


GUESSES: dict[str, Callable[[App], object]] = {
    "backoff='fixed'": lambda app: Retry(backoff=2),
    "raise Reject": lambda app: app.task(retry_on=OSError),
    "app.schedules.upsert": lambda app: app.routine(every="1h", args=[1]),
    "tx=…": lambda app: app.task(ship).options(session=object()),
    r"options\(tx=…\)": lambda app: app.task(name="a")(lambda: None).enqueue(connection=object()),
    "app.enqueue_many": lambda app: app.task(ship).enqueue_many,
    "Jobs has no 'get'": lambda app: app.jobs.get,
    "ship.aenqueue": lambda app: app.task(ship).enqueue_async,
    r"app.job\(id\)": lambda app: app.get_job,
}


@pytest.mark.parametrize("hint", GUESSES)
def test_wrong_guess_gets_a_hint(app: App, hint: str):
    with pytest.raises((TypeError, AttributeError, PayloadError), match=hint):
        GUESSES[hint](app)
